import io.lettuce.core.*;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.cluster.*;
import io.lettuce.core.cluster.api.async.RedisClusterAsyncCommands;
import io.lettuce.core.cluster.api.sync.RedisClusterCommands;
import io.lettuce.core.json.JsonPath;
import io.lettuce.core.protocol.ProtocolVersion;
import io.lettuce.core.pubsub.*;
import io.lettuce.core.search.arguments.*;
import io.lettuce.core.support.caching.*;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.*;
import java.util.stream.IntStream;

/** Real work with Lettuce. */
final class LettuceWork {
    static Load run(Deployment servers, int protocol) {
        var checks = new Checks("lettuce", protocol);
        var options = ClusterClientOptions.builder();
        if (protocol != 0) {
            options.protocolVersion(protocol == 2 ? ProtocolVersion.RESP2 : ProtocolVersion.RESP3);
        }
        if (servers.isCluster()) {
            var client = RedisClusterClient.create(servers.ports().stream().map(port -> uri(servers, port)).toList());
            if (protocol != 0) {
                var refresh = ClusterTopologyRefreshOptions.builder().enablePeriodicRefresh(Duration.ofSeconds(2));
                client.setOptions(options.topologyRefreshOptions(refresh.build()).build());
            }
            var connection = client.connect();
            connection.setTimeout(Duration.ofSeconds(3));
            everywhere(checks, connection.sync(), connection.async(), client.connectPubSub());
            return new Load(checks, connection.sync()::incr);
        }
        var client = RedisClient.create(servers.hasSentinels() ? sentinelUri(servers) : uri(servers, servers.ports().get(0)));
        if (protocol != 0) {
            client.setOptions(options.build());
        }
        var connection = client.connect();
        everywhere(checks, connection.sync(), connection.async(), client.connectPubSub());
        outsideClusters(checks, connection, client.connect());
        if (protocol != 2) {
            checks.run("client-side cache", key -> {
                Map<String, String> local = new ConcurrentHashMap<>();
                var cache = ClientSideCaching.enable(CacheAccessor.forMap(local), client.connect(), TrackingArgs.Builder.enabled());
                connection.sync().set(key, "old");
                Checks.equal("old", cache.get(key));
                Checks.equal("old", local.get(key));
                connection.sync().set(key, "new");
                Checks.becomes("new", () -> cache.get(key));
            });
        }
        return new Load(checks, connection.sync()::incr);
    }

    private static RedisURI uri(Deployment servers, int port) {
        return secure(servers, RedisURI.builder().withHost(Deployment.HOST).withPort(port));
    }

    private static RedisURI sentinelUri(Deployment servers) {
        var builder = RedisURI.builder().withSentinelMasterId(Deployment.PRIMARY);
        servers.ports().forEach(port -> builder.withSentinel(uri(servers, port)));
        return secure(servers, builder);
    }

    private static RedisURI secure(Deployment servers, RedisURI.Builder builder) {
        if (servers.isSecure()) {
            builder.withSsl(true).withPassword(servers.password().toCharArray());
        }
        return builder.build();
    }

    private static void everywhere(
            Checks checks,
            RedisClusterCommands<String, String> redis,
            RedisClusterAsyncCommands<String, String> async,
            StatefulRedisPubSubConnection<String, String> subscriber) {
        checks.run("strings", key -> {
            Checks.equal("OK", redis.set(key, "值", SetArgs.Builder.nx().ex(600)));
            Checks.equal("值", redis.getex(key, GetExArgs.Builder.persist()));
            Checks.equal(-1L, redis.ttl(key));
        });
        checks.run("hashes", key -> {
            redis.hset(key, Map.of("name", "Ann", "code", "1234"));
            Checks.equal(List.of(1L), redis.hexpire(key, 600, "code"));
            Checks.equal(Map.of("name", "Ann", "code", "1234"), redis.hgetall(key));
        });
        checks.run("sorted sets", key -> {
            redis.zadd(key, 1.5, "ann");
            Checks.equal(List.of(ScoredValue.just(1.5, "ann")), redis.zrangeWithScores(key, 0, -1));
            Checks.equal("ann", redis.bzpopmin(1, key).getValue().getValue());
        });
        checks.run("streams", key -> {
            redis.xgroupCreate(XReadArgs.StreamOffset.from(key, "0"), "workers", XGroupCreateArgs.Builder.mkstream());
            String id = redis.xadd(key, Map.of("order", "7"));
            var read = redis.xreadgroup(Consumer.from("workers", "ann"), XReadArgs.StreamOffset.lastConsumed(key));
            Checks.equal(id, read.get(0).getId());
            Checks.equal(1L, redis.xpending(key, "workers").getCount());
        });
        checks.run("pipeline and scan", key -> {
            var replies = IntStream.range(0, 1000).mapToObj(n -> async.incr(checks.client() + ":" + n % 100)).toList();
            Checks.holds(LettuceFutures.awaitAll(Duration.ofSeconds(30), replies.toArray(Future[]::new)));
            Checks.equal(10L, replies.get(999).get());
            var keys = ScanIterator.scan(redis, ScanArgs.Builder.matches(checks.client() + ":*"));
            Checks.equal(100L, keys.stream().distinct().count());
        });
        checks.run("script", key -> {
            String sha = redis.scriptLoad("return redis.call('incrby', KEYS[1], ARGV[1])");
            Checks.equal(5L, redis.evalsha(sha, ScriptOutputType.INTEGER, new String[] {key}, "5"));
        });
        checks.run("subscription", key -> {
            var received = new CompletableFuture<String>();
            subscriber.addListener(new RedisPubSubAdapter<>() {
                @Override
                public void message(String channel, String message) {
                    received.complete(message);
                }
            });
            subscriber.sync().subscribe(key);
            redis.publish(key, "hello");
            Checks.equal("hello", received.get(30, TimeUnit.SECONDS));
        });
        checks.run("JSON", key -> {
            redis.jsonSet(key, JsonPath.ROOT_PATH, "{\"stock\":5}");
            Checks.equal(4, redis.jsonNumincrby(key, JsonPath.of("$.stock"), -1).get(0).intValue());
            Checks.equal("[4]", redis.jsonGetRaw(key, JsonPath.of("$.stock")).get(0));
        });
    }

    private static void outsideClusters(
            Checks checks, StatefulRedisConnection<String, String> connection, StatefulRedisConnection<String, String> other) {
        var redis = connection.sync();
        checks.run("transaction", key -> {
            redis.watch(key);
            other.sync().set(key, "1");
            redis.multi();
            redis.incr(key);
            Checks.holds(redis.exec().wasDiscarded());
            redis.multi();
            redis.incr(key);
            redis.get(key);
            Checks.equal(List.of(2L, "2"), redis.exec().stream().toList());
        });
        checks.run("search", key -> {
            redis.ftCreate(key, CreateArgs.builder().withPrefix(key).build(), List.of(TextFieldArgs.builder().name("title").build()));
            redis.hset(key + 1, "title", "red running shoes");
            redis.hset(key + 2, "title", "blue hat");
            var found = redis.ftSearch(key, "shoe");
            Checks.equal(1L, found.getCount());
            Checks.equal(key + 1, found.getResults().get(0).getId());
        });
    }
}
