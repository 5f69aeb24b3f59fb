server:
  address: 127.0.0.1
spring:
  data:
    redis:
      sentinel:
        master: shop
        nodes: 127.0.0.1:26379,127.0.0.1:26380,127.0.0.1:26381
      # Longer than the server's sync-timeout of 5 s, so that the server says why it refuses.
      timeout: 6s
      lettuce:
        # Lettuce then listens to the sentinels. Otherwise it stays with a frozen primary.
        read-from: upstream
  cache:
    type: redis
    redis:
      time-to-live: 10m
