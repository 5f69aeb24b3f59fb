server:
  address: 127.0.0.1
spring:
  data:
    redis:
      # Longer than the server's sync-timeout of 5 s, so that the server says why it refuses.
      timeout: 6s
  cache:
    type: redis
    redis:
      time-to-live: 10m
---
# With the profile one-address, the shop uses `host` and `port` instead.
spring:
  config:
    activate:
      on-profile: "!one-address"
  data:
    redis:
      sentinel:
        master: shop
        nodes: 127.0.0.1:26379,127.0.0.1:26380,127.0.0.1:26381
      lettuce:
        # Lettuce then listens to the sentinels. Otherwise it stays with a frozen primary.
        read-from: upstream
