# One server, on port 6379 of this machine.
# OCHRE_PASSWORD=replace-with-a-long-random-password docker compose -f single.yaml up
services:
  ochre:
    image: ochre
    command: [--appendonly, "yes", --requirepass, "${OCHRE_PASSWORD:?Set OCHRE_PASSWORD}"]
    environment: {OCHRECLI_AUTH: "${OCHRE_PASSWORD}"}
    healthcheck: {test: [CMD, ochre-cli, ping], interval: 5s}
    ports: ["127.0.0.1:6379:6379"]
    volumes: [data:/data]
    stop_grace_period: 5m
    restart: unless-stopped
volumes:
  data:
