// Calls Redisson's objects from eight threads, for `ochre-bench speed`.
// Reads lines of "PORT WORKLOAD CALLS", and prints a line after each.

import java.util.ArrayList;
import java.util.HashMap;
import java.util.Scanner;
import java.time.Duration;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

class RedissonLoad {
  static final int THREADS = 8;

  public static void main(String[] args) throws Exception {
    var clients = new HashMap<Integer, RedissonClient>();
    var pool = Executors.newFixedThreadPool(THREADS);
    var input = new Scanner(System.in);
    while (input.hasNext()) {
      var client = clients.computeIfAbsent(input.nextInt(), RedissonLoad::connect);
      var workload = input.next();
      var calls = input.nextInt();
      var tasks = new ArrayList<Callable<Void>>();
      for (var thread = 0; thread < THREADS; thread++) {
        var first = thread;
        tasks.add(() -> {
          for (var number = first; number < calls; number += THREADS) {
            call(client, workload, number);
          }
          return null;
        });
      }
      for (var result : pool.invokeAll(tasks)) {
        result.get();
      }
      System.out.println("done");
    }
    System.exit(0);
  }

  static RedissonClient connect(int port) {
    var config = new Config();
    config.useSingleServer().setAddress("redis://127.0.0.1:" + port);
    var client = Redisson.create(config);
    for (var thread = 0; thread < THREADS; thread++) {
      client.getRateLimiter("limiter:" + thread).trySetRate(RateType.OVERALL, 100_000, Duration.ofSeconds(1));
    }
    return client;
  }

  static void call(RedissonClient client, String workload, int number) {
    switch (workload) {
      case "lock" -> {
        var lock = client.getLock("lock:" + number);
        lock.lock();
        lock.unlock();
      }
      case "limiter" -> client.getRateLimiter("limiter:" + number % THREADS).tryAcquire();
      case "map-cache" -> client.getMapCache("cache").put("key:" + number, "value", 10, TimeUnit.MINUTES);
      default -> throw new IllegalArgumentException("unknown workload " + workload);
    }
  }
}
