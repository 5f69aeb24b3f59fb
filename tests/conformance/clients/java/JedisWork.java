import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Collectors;
import redis.clients.jedis.*;
import redis.clients.jedis.builders.AbstractClientBuilder;
import redis.clients.jedis.csc.CacheConfig;
import redis.clients.jedis.json.Path2;
import redis.clients.jedis.params.*;
import redis.clients.jedis.search.*;
import redis.clients.jedis.search.aggr.*;
import redis.clients.jedis.search.schemafields.*;

/** Real work with Jedis. */
final class JedisWork {
    static AbstractClientBuilder<?, ? extends UnifiedJedis> builder(Deployment servers, int protocol) {
        var config = DefaultJedisClientConfig.builder().password(servers.password()).ssl(servers.isSecure());
        var sentinelConfig = config.build();
        if (protocol != 0) {
            config.protocol(protocol == 2 ? RedisProtocol.RESP2 : RedisProtocol.RESP3);
        }
        Set<HostAndPort> nodes = servers.addresses().stream().map(HostAndPort::from).collect(Collectors.toSet());
        if (servers.isCluster()) {
            return RedisClusterClient.builder().nodes(nodes).clientConfig(config.build());
        }
        if (servers.hasSentinels()) {
            return RedisSentinelClient.builder().masterName(Deployment.PRIMARY).sentinels(nodes)
                    .sentinelClientConfig(sentinelConfig).clientConfig(config.build());
        }
        return RedisClient.builder().hostAndPort(nodes.iterator().next()).clientConfig(config.build());
    }

    static Load run(Deployment servers, int protocol) {
        var checks = new Checks("jedis", protocol);
        UnifiedJedis jedis = builder(servers, protocol).build();
        types(checks, jedis);
        groups(checks, jedis);
        if (protocol == 3) {
            checks.run("client-side cache", key -> {
                try (var cached = builder(servers, 3).cacheConfig(CacheConfig.builder().build()).build()) {
                    jedis.set(key, "old");
                    Checks.equal("old", cached.get(key));
                    Checks.equal("old", cached.get(key));
                    Checks.equal(1L, cached.getCache().getStats().getHitCount());
                    jedis.set(key, "new");
                    Checks.becomes("new", () -> cached.get(key));
                }
            });
        }
        checks.run("JSON", key -> {
            jedis.jsonSet(key, Path2.ROOT_PATH, "{\"stock\":5,\"tags\":[]}");
            jedis.jsonNumIncrBy(key, Path2.of("$.stock"), -1);
            Checks.equal(List.of(1L), jedis.jsonArrAppend(key, Path2.of("$.tags"), "\"new\""));
            Checks.equal("[4]", jedis.jsonGet(key, Path2.of("$.stock")).toString());
        });
        if (!servers.isCluster()) {
            checks.run("search", key -> search(jedis, key));
        }
        return new Load(checks, jedis::incr);
    }

    private static void types(Checks checks, UnifiedJedis jedis) {
        checks.run("strings", key -> {
            Checks.equal("OK", jedis.set(key, "值", SetParams.setParams().nx().ex(600)));
            Checks.equal(null, jedis.set(key, "other", SetParams.setParams().nx()));
            Checks.equal("值", jedis.get(key));
            Checks.holds(jedis.ttl(key) > 500);
        });
        checks.run("hashes", key -> {
            jedis.hset(key, Map.of("name", "Ann", "code", "1234"));
            Checks.equal(List.of(1L), jedis.hexpire(key, 600, "code"));
            Checks.equal(Map.of("name", "Ann", "code", "1234"), jedis.hgetAll(key));
        });
        checks.run("sorted sets", key -> {
            jedis.zadd(key, Map.of("ann", 1.5, "bob", 2.0));
            Checks.equal(4.0, jedis.zincrby(key, 2.5, "ann"));
            Checks.equal("ann", jedis.zrevrangeWithScores(key, 0, 0).get(0).getElement());
        });
        checks.run("streams", key -> {
            jedis.xgroupCreate(key, "workers", new StreamEntryID(), true);
            var id = jedis.xadd(key, StreamEntryID.NEW_ENTRY, Map.of("order", "7"));
            var from = Map.of(key, StreamEntryID.XREADGROUP_UNDELIVERED_ENTRY);
            var read = jedis.xreadGroup("workers", "ann", XReadGroupParams.xReadGroupParams().block(1000), from);
            Checks.equal(id, read.get(0).getValue().get(0).getID());
            Checks.equal(1L, jedis.xinfoGroups(key).get(0).getPending());
            Checks.equal(1L, jedis.xack(key, "workers", id));
        });
    }

    private static void groups(Checks checks, UnifiedJedis jedis) {
        checks.run("pipeline", key -> {
            try (var pipeline = jedis.pipelined()) {
                var replies = java.util.stream.IntStream.range(0, 1000)
                        .mapToObj(n -> pipeline.incr(checks.client() + ":" + n % 100)).toList();
                pipeline.sync();
                Checks.equal(10L, replies.get(999).get());
            }
        });
        // Jedis has no transactions in a cluster.
        if (!(jedis instanceof RedisClusterClient)) {
            checks.run("transaction", key -> {
                try (var transaction = jedis.transaction(false)) {
                    transaction.watch(key);
                    jedis.set(key, "1");
                    transaction.multi();
                    transaction.incr(key);
                    Checks.equal(null, transaction.exec());
                }
                try (var transaction = jedis.multi()) {
                    transaction.incr(key);
                    transaction.get(key);
                    Checks.equal(List.of(2L, "2"), transaction.exec());
                }
            });
        }
        checks.run("script", key -> {
            String sha = jedis.scriptLoad("return redis.call('incrby', KEYS[1], ARGV[1])", key);
            Checks.equal(5L, jedis.evalsha(sha, List.of(key), List.of("5")));
        });
        checks.run("subscription", key -> {
            var received = new CompletableFuture<String>();
            var listener = new JedisPubSub() {
                @Override
                public void onMessage(String channel, String message) {
                    received.complete(message);
                }
            };
            new Thread(() -> jedis.subscribe(listener, key)).start();
            Checks.becomes("hello", () -> {
                jedis.publish(key, "hello");
                return received.getNow(null);
            });
            listener.unsubscribe();
        });
    }

    private static void search(UnifiedJedis jedis, String key) {
        jedis.ftCreate(key, FTCreateParams.createParams().prefix(key), TextField.of("title"), NumericField.of("price"));
        jedis.hset(key + 1, Map.of("title", "red running shoes", "price", "80"));
        jedis.hset(key + 2, Map.of("title", "blue shoe", "price", "20"));
        var found = jedis.ftSearch(key, "shoe @price:[50 100]");
        Checks.equal(List.of(key + 1), found.getDocuments().stream().map(Document::getId).toList());
        var total = new AggregationBuilder("*").groupBy(List.of(), List.of(Reducers.sum("@price").as("total")));
        Checks.equal(100L, jedis.ftAggregate(key, total).getRow(0).getLong("total"));
        Checks.equal(key, jedis.ftInfo(key).get("index_name"));
    }
}
