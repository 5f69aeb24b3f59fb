import io.lettuce.core.ClientOptions.DisconnectedBehavior;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.models.partitions.RedisClusterNode.NodeFlag;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RTopic;
import org.redisson.config.*;
import org.springframework.boot.data.redis.autoconfigure.LettuceClientOptionsBuilderCustomizer;
import org.springframework.cache.CacheManager;
import org.springframework.context.annotation.Bean;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.RedisClient;

/**
 * Tries the advice of docs/java.md. With the advice, a check must pass. What happens without it depends on
 * timing, so that is only printed.
 */
final class Advice {
    static final Checks CHECKS = new Checks("advice");

    /** Returns what to do after each event. */
    static List<Consumer<String>> prepare(Deployment servers) {
        if (!servers.isCluster()) {
            return List.of(jedisPool(servers, false), jedisPool(servers, true));
        }
        return List.of(
                subscriptions(servers),
                contendedLock(servers, false), contendedLock(servers, true),
                springCache(servers, false), springCache(servers, true));
    }

    private static void note(String subject, boolean isAdvised, String text) {
        System.out.println(subject + (isAdvised ? " with the advice: " : " by default: ") + text);
    }

    private static Consumer<String> jedisPool(Deployment server, boolean isAdvised) {
        var pool = new ConnectionPoolConfig();
        pool.setTestOnBorrow(isAdvised);
        var jedis = (RedisClient) JedisWork.builder(server, 0).poolConfig(pool).build();
        jedis.getPool().addObjects(pool.getMaxIdle());
        return event -> {
            long errors = IntStream.range(0, 20).filter(turn -> fails(() -> jedis.incr("count"))).count();
            note("Jedis' pool", isAdvised, errors + " of 20 commands fail");
            CHECKS.run("Jedis' pool " + isAdvised, key -> Checks.equal(isAdvised, errors == 0));
        };
    }

    private static boolean fails(Runnable action) {
        try {
            action.run();
            return false;
        } catch (RuntimeException error) {
            return true;
        }
    }

    private static Config redissonConfig(Deployment servers, boolean isAdvised) {
        var config = new Config();
        var cluster = config.useClusterServers().addNodeAddress(servers.urls().toArray(String[]::new));
        if (isAdvised) {
            cluster.setScanInterval(500);
            cluster.setRetryDelay(new ConstantDelay(Duration.ofMillis(250))).setRetryAttempts(40);
            cluster.setTimeout(1000);
        }
        return config;
    }

    private static Consumer<String> subscriptions(Deployment servers) {
        var redisson = Redisson.create(redissonConfig(servers, true));
        RTopic plain = redisson.getTopic("{load}plain");
        RTopic sharded = redisson.getShardedTopic("{load}sharded");
        Set<String> received = ConcurrentHashMap.newKeySet();
        plain.addListener(String.class, (channel, event) -> received.add("plain " + event));
        sharded.addListener(String.class, (channel, event) -> received.add("sharded " + event));
        return event -> CHECKS.run("a plain topic after " + event, key -> {
            long end = System.currentTimeMillis() + 5000;
            Checks.becomes(true, () -> {
                fails(() -> List.of(plain, sharded).forEach(topic -> topic.publish(event)));
                return received.contains("plain " + event) && System.currentTimeMillis() > end;
            });
            note("a sharded topic after " + event, false, received.contains("sharded " + event) ? "works" : "is silent");
        });
    }

    /** Four threads take turns. The pause is the longest time in which none has had the lock. */
    private static Consumer<String> contendedLock(Deployment servers, boolean isAdvised) {
        RLock lock = Redisson.create(redissonConfig(servers, isAdvised)).getLock("{load}lock" + isAdvised);
        var last = new AtomicLong(System.currentTimeMillis());
        var pause = new AtomicLong();
        Runnable turn = () -> {
            lock.lock(10, TimeUnit.SECONDS);
            long now = System.currentTimeMillis();
            pause.accumulateAndGet(now - last.getAndSet(now), Math::max);
            java.util.concurrent.locks.LockSupport.parkNanos(5_000_000);
            lock.unlock();
        };
        for (int thread = 0; thread < 4; thread++) {
            new Thread(() -> IntStream.generate(() -> 0).forEach(again -> fails(turn))).start();
        }
        return event -> CHECKS.run("a contended lock " + isAdvised + " after " + event, key -> {
            long since = System.currentTimeMillis();
            Checks.becomes(true, () -> last.get() > since);
            note("a contended lock in " + event, isAdvised, "pauses for " + pause.getAndSet(0) + " ms");
        });
    }

    /** The bean of docs/java.md. */
    static class LettuceOptions {
        @Bean
        LettuceClientOptionsBuilderCustomizer lettuceOptions() {
            return options -> {
                options.disconnectedBehavior(DisconnectedBehavior.REJECT_COMMANDS);
                if (options instanceof ClusterClientOptions.Builder cluster) {
                    cluster.nodeFilter(node -> !node.is(NodeFlag.FAIL));
                }
            };
        }
    }

    private static Consumer<String> springCache(Deployment servers, boolean isAdvised) {
        var application = SpringWork.application(servers, "lettuce").properties("spring.data.redis.timeout=6s");
        if (isAdvised) {
            application.sources(LettuceOptions.class).properties("spring.data.redis.lettuce.cluster.refresh.period=5s");
        }
        var cache = application.run().getBean(CacheManager.class).getCache("prices");
        cache.invalidate();
        return event -> {
            if (isAdvised) {
                CHECKS.run("clearing a cache after " + event, key -> Checks.becomes(false, () -> fails(cache::invalidate)));
            } else {
                note("clearing a cache after " + event, false, fails(cache::invalidate) ? "fails" : "works");
            }
        };
    }
}
