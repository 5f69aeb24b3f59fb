import static java.util.concurrent.TimeUnit.*;

import java.io.Serializable;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.redisson.Redisson;
import org.redisson.api.*;
import org.redisson.api.annotation.*;
import org.redisson.api.geo.*;
import org.redisson.api.mapreduce.*;
import org.redisson.api.options.ClientSideCachingOptions;
import org.redisson.api.search.index.*;
import org.redisson.api.search.query.QueryOptions;
import org.redisson.api.stream.*;
import org.redisson.api.vector.*;
import org.redisson.client.codec.StringCodec;
import org.redisson.codec.Jackson3Codec;
import org.redisson.config.*;

/** Real work with every kind of object and service of Redisson's open edition. */
@SuppressWarnings("deprecation")
public record RedissonWork(Checks checks, RedissonClient redisson) {
    static RedissonClient connect(Deployment servers, int protocol) {
        var config = new Config().setPassword(servers.password());
        if (protocol != 0) {
            config.setProtocol(protocol == 2 ? Protocol.RESP2 : Protocol.RESP3);
        }
        var urls = servers.urls().toArray(String[]::new);
        if (servers.isCluster()) {
            config.useClusterServers().addNodeAddress(urls).setReadMode(ReadMode.MASTER);
        } else if (servers.hasSentinels()) {
            config.useSentinelServers().setMasterName(Deployment.PRIMARY).addSentinelAddress(urls).setReadMode(ReadMode.MASTER);
        } else {
            config.useSingleServer().setAddress(urls[0]);
        }
        return Redisson.create(config);
    }

    static Load run(Deployment servers, int protocol) {
        var work = new RedissonWork(new Checks("redisson", protocol), connect(servers, protocol));
        work.values();
        work.maps();
        work.collections();
        work.queues();
        work.topics();
        work.locks();
        work.limits();
        work.sketches();
        work.services();
        if (protocol == 3) {
            work.checks.run("client-side cache", work::clientSideCache);
        }
        if (!servers.isCluster()) {
            work.checks.run("search", work::search);
        }
        return new Load(work.checks, key -> work.redisson.getAtomicLong(key).incrementAndGet());
    }

    private void values() {
        checks.run("buckets", key -> {
            Checks.holds(redisson.getBuckets().trySet(Map.of(key, "a", key + 2, "b")));
            Checks.holds(redisson.getBucket(key).compareAndSet("a", "c"));
            Checks.equal(Map.of(key, "c", key + 2, "b"), redisson.getBuckets().get(key, key + 2));
            Checks.equal(2L, redisson.getKeys().deleteByPattern(key + "*"));
        });
        checks.run("JSON buckets", key -> {
            var codec = new Jackson3Codec<>(Map.class);
            redisson.getJsonBuckets(codec).set(Map.of(key, Map.of("stock", 5)));
            RJsonBucket<Map> bucket = redisson.getJsonBucket(key, codec);
            Checks.equal(Map.of("stock", 5), bucket.getAndSet(Map.of("stock", 4)));
            Checks.equal(Map.of("stock", 4), bucket.get());
        });
        checks.run("binary stream", key -> {
            redisson.getBinaryStream(key).getOutputStream().write("bytes".getBytes());
            Checks.equal("bytes", new String(redisson.getBinaryStream(key).getInputStream().readAllBytes()));
        });
        checks.run("numbers", key -> {
            Checks.equal(5L, redisson.getAtomicLong(key + "long").addAndGet(5));
            Checks.equal(0.5, redisson.getAtomicDouble(key + "double").addAndGet(0.5));
            Checks.holds(redisson.getIdGenerator(key).tryInit(7, 10));
            Checks.equal(7L, redisson.getIdGenerator(key).nextId());
        });
        checks.run("adders", key -> {
            var longs = redisson.getLongAdder(key + "long");
            longs.add(5);
            Checks.equal(5L, longs.sum());
            var doubles = redisson.getDoubleAdder(key + "double");
            doubles.add(0.5);
            Checks.equal(0.5, doubles.sum());
        });
        checks.run("bit set", key -> {
            redisson.getBitSet(key).set(3, 9);
            Checks.equal(6L, redisson.getBitSet(key).cardinality());
            Checks.equal(9L, redisson.getBitSet(key).length());
        });
    }

    private void maps() {
        checks.run("map", key -> {
            RMap<String, Integer> map = redisson.getMap(key);
            Checks.equal(null, map.putIfAbsent("a", 1));
            Checks.equal(3, map.merge("a", 2, Integer::sum));
        });
        checks.run("many maps", key -> {
            redisson.<String, String>getMaps().set(Map.of(key, Map.of("a", "b")));
            Checks.equal("b", redisson.getMap(key).get("a"));
        });
        checks.run("map cache", key -> {
            RMapCache<String, String> cache = redisson.getMapCache(key);
            cache.trySetMaxSize(2);
            cache.put("short", "a", 50, MILLISECONDS);
            cache.put("long", "b", 10, MINUTES);
            Checks.becomes(Map.of("long", "b"), cache::readAllMap);
        });
        checks.run("native map cache", key -> {
            RMapCacheNative<String, String> cache = redisson.getMapCacheNative(key);
            cache.put("short", "a", Duration.ofMillis(50));
            cache.put("long", "b", Duration.ofMinutes(10));
            Checks.becomes(Map.of("long", "b"), cache::readAllMap);
        });
        checks.run("local cached map", key -> {
            var options = org.redisson.api.options.LocalCachedMapOptions.<String, String>name(key);
            var writer = redisson.getLocalCachedMap(options);
            var reader = redisson.getLocalCachedMap(options);
            writer.put("a", "old");
            Checks.equal("old", reader.get("a"));
            writer.put("a", "new");
            Checks.becomes("new", () -> reader.get("a"));
        });
        checks.run("multimaps", key -> {
            List<RMultimap<String, String>> multimaps = List.of(
                    redisson.getListMultimap(key + 1), redisson.getSetMultimap(key + 2),
                    redisson.getListMultimapCache(key + 3), redisson.getSetMultimapCache(key + 4),
                    redisson.getListMultimapCacheNative(key + 5), redisson.getSetMultimapCacheNative(key + 6));
            for (var multimap : multimaps) {
                multimap.putAll("a", List.of("x", "y"));
                Checks.holds(multimap.remove("a", "x"));
                Checks.equal(List.of("y"), List.copyOf(multimap.getAll("a")));
            }
        });
    }

    private void collections() {
        checks.run("lists and sets", key -> {
            List<Collection<String>> collections = List.of(
                    redisson.getList(key + 1), redisson.getSet(key + 2), redisson.getSetCache(key + 3),
                    redisson.getSortedSet(key + 4), redisson.getLexSortedSet(key + 5));
            for (var collection : collections) {
                collection.addAll(List.of("b", "a", "c"));
                Checks.holds(collection.remove("b"));
                Checks.equal(Set.of("a", "c"), new HashSet<>(collection));
            }
        });
        checks.run("scored set", key -> {
            redisson.getScoredSortedSet(key).addAll(Map.of("ann", 2.0, "bob", 1.0));
            Checks.equal(0, redisson.getScoredSortedSet(key).addScoreAndGetRevRank("bob", 5));
        });
        checks.run("places", key -> {
            RGeo<String> places = redisson.getGeo(key);
            places.add(116.40, 39.90, "Beijing");
            places.add(121.47, 31.23, "Shanghai");
            Checks.equal(List.of("Shanghai"), places.search(GeoSearchArgs.from(120.15, 30.28).radius(200, GeoUnit.KILOMETERS)));
        });
        checks.run("stream", key -> {
            RStream<String, String> stream = redisson.getStream(key);
            stream.createGroup(StreamCreateGroupArgs.name("workers").makeStream());
            var id = stream.add(StreamAddArgs.entry("order", "7"));
            Checks.equal(Set.of(id), stream.readGroup("workers", "ann", StreamReadGroupArgs.neverDelivered()).keySet());
            Checks.equal(1L, stream.ack("workers", id));
        });
        checks.run("time series", key -> {
            redisson.getTimeSeries(key).addAll(Map.of(1L, "a", 2L, "b", 3L, "c"));
            Checks.equal(List.of("b", "c"), redisson.getTimeSeries(key).range(2, 9));
        });
        checks.run("native time series", key -> {
            redisson.getTimeSeriesNative(key).add(1, 0.5);
            Checks.equal(1, redisson.getTimeSeriesNative(key).range(0, 9).size());
        });
        checks.run("array", key -> {
            redisson.getArray(key).set(1_000_000, "far");
            Checks.equal("far", redisson.getArray(key).get(1_000_000));
        });
        checks.run("vector set", key -> {
            var vectors = redisson.getVectorSet(key);
            vectors.add(VectorAddArgs.element("east").vector(1.0, 0.0));
            vectors.add(VectorAddArgs.element("north").vector(0.0, 1.0));
            Checks.equal(List.of("north"), vectors.getSimilar(VectorSimilarArgs.vector(0.1, 0.9).count(1)));
        });
    }

    private void queues() {
        checks.run("queues", key -> {
            redisson.getBoundedBlockingQueue(key + 1).trySetCapacity(2);
            redisson.getRingBuffer(key + 2).trySetCapacity(2);
            List<Queue<String>> queues = List.of(
                    redisson.getBoundedBlockingQueue(key + 1), redisson.getRingBuffer(key + 2),
                    redisson.getQueue(key + 3), redisson.getDeque(key + 4),
                    redisson.getPriorityQueue(key + 5), redisson.getPriorityDeque(key + 6));
            for (var queue : queues) {
                queue.add("a");
                queue.add("b");
                Checks.equal("a", queue.poll());
            }
        });
        checks.run("circular buffer", key -> {
            redisson.getCircularBuffer(key).trySetCapacity(2);
            redisson.getCircularBuffer(key).addAll(List.of("a", "b", "c"));
            Checks.equal(List.of("b", "c"), redisson.getCircularBuffer(key).readAll());
        });
        checks.run("blocking queues", key -> {
            List<RBlockingQueue<String>> queues = List.of(
                    redisson.getBlockingQueue(key + 1), redisson.getBlockingDeque(key + 2),
                    redisson.getPriorityBlockingQueue(key + 3), redisson.getPriorityBlockingDeque(key + 4),
                    redisson.getTransferQueue(key + 5));
            for (var queue : queues) {
                var taken = queue.takeAsync();
                queue.add("a");
                Checks.equal("a", taken.get(30, SECONDS));
            }
        });
        checks.run("delayed queue", key -> {
            RBlockingQueue<String> due = redisson.getBlockingQueue(key);
            var delayed = redisson.getDelayedQueue(due);
            delayed.offer("later", 10, MINUTES);
            delayed.offer("soon", 50, MILLISECONDS);
            Checks.equal("soon", due.poll(30, SECONDS));
            Checks.equal(1, delayed.size());
        });
    }

    private void topics() {
        checks.run("topics", key -> {
            var received = new LinkedBlockingQueue<String>();
            redisson.getTopic(key + "a").addListener(String.class, (channel, message) -> received.add(message));
            redisson.getPatternTopic(key + "b*").addListener(String.class, (pattern, channel, message) -> received.add(message));
            redisson.getShardedTopic(key + "c").addListener(String.class, (channel, message) -> received.add(message));
            redisson.getReliableTopic(key + "d").addListener(String.class, (channel, message) -> received.add(message));
            redisson.getTopic(key + "a").publish("plain");
            redisson.getTopic(key + "b1").publish("pattern");
            redisson.getShardedTopic(key + "c").publish("sharded");
            redisson.getReliableTopic(key + "d").publish("reliable");
            Checks.becomes(Set.of("plain", "pattern", "sharded", "reliable"), () -> new HashSet<>(received));
        });
    }

    private void locks() {
        Map<String, java.util.function.Function<String, RLock>> kinds = Map.of(
                "lock", redisson::getLock,
                "fair lock", redisson::getFairLock,
                "spin lock", redisson::getSpinLock,
                "fenced lock", redisson::getFencedLock,
                "non-reentrant lock", redisson::getNonReentrantLock,
                "non-reentrant fair lock", redisson::getNonReentrantFairLock,
                "write lock", key -> redisson.getReadWriteLock(key).writeLock(),
                "multi lock", key -> redisson.getMultiLock(redisson.getLock(key + 1), redisson.getLock(key + 2)),
                "group lock", key -> redisson.getMultiLock(key, List.of("a", "b")),
                "red lock", key -> redisson.getRedLock(redisson.getLock(key)));
        kinds.forEach((name, kind) -> checks.run(name, key -> excludes(kind.apply(key), redisson.getAtomicLong(key + "count"))));
        checks.run("read lock", key -> {
            var lock = redisson.getReadWriteLock(key);
            lock.readLock().lock();
            Checks.holds(CompletableFuture.supplyAsync(lock.readLock()::tryLock).get());
            Checks.holds(!lock.writeLock().tryLock());
        });
        checks.run("latch", key -> {
            // With a hash tag in its name, Redisson puts a latch and its channel into different slots.
            var latch = redisson.getCountDownLatch(checks.client() + "-latch");
            latch.trySetCount(1);
            CompletableFuture.delayedExecutor(50, MILLISECONDS).execute(latch::countDown);
            Checks.holds(latch.await(30, SECONDS));
        });
    }

    /** Three threads read and write a counter under the lock. No update may be lost. */
    private static void excludes(RLock lock, RAtomicLong counter) throws Exception {
        Callable<Void> count = () -> {
            for (int turn = 0; turn < 5; turn++) {
                lock.lock();
                counter.set(counter.get() + 1);
                lock.unlock();
            }
            return null;
        };
        var threads = Executors.newFixedThreadPool(3);
        for (var result : threads.invokeAll(List.of(count, count, count), 60, SECONDS)) {
            result.get();
        }
        threads.shutdown();
        Checks.equal(15L, counter.get());
    }

    private void limits() {
        checks.run("semaphore", key -> {
            var semaphore = redisson.getSemaphore(key);
            semaphore.trySetPermits(1);
            Checks.equal(List.of(true, false), List.of(semaphore.tryAcquire(), semaphore.tryAcquire()));
        });
        checks.run("expirable semaphore", key -> {
            var semaphore = redisson.getPermitExpirableSemaphore(key);
            semaphore.trySetPermits(1);
            semaphore.acquire(50, MILLISECONDS);
            Checks.holds(semaphore.tryRelease(semaphore.tryAcquire(30, 600, SECONDS)));
        });
        checks.run("rate limiter", key -> {
            var limiter = redisson.getRateLimiter(key);
            limiter.trySetRate(RateType.OVERALL, 2, Duration.ofMinutes(10));
            Checks.equal(List.of(true, false), List.of(limiter.tryAcquire(2), limiter.tryAcquire()));
        });
        checks.run("GCRA", key -> {
            var limiter = redisson.getGcra(key);
            limiter.trySetRate(0, 1, Duration.ofMinutes(10));
            Checks.equal(List.of(false, true), List.of(limiter.tryAcquire().isLimited(), limiter.tryAcquire().isLimited()));
        });
    }

    private void sketches() {
        checks.run("HyperLogLog", key -> {
            redisson.getHyperLogLog(key).addAll(List.of("a", "b", "a"));
            Checks.equal(2L, redisson.getHyperLogLog(key).count());
        });
        checks.run("Bloom filter", key -> {
            var filter = redisson.getBloomFilter(key);
            filter.tryInit(1000, 0.001);
            filter.add("a");
            Checks.equal(List.of(true, false), List.of(filter.contains("a"), filter.contains("b")));
        });
        checks.run("native sketches", key -> {
            redisson.getBloomFilterNative(key + 1).add("a");
            Checks.holds(redisson.getBloomFilterNative(key + 1).exists("a"));
            redisson.getCuckooFilter(key + 2).add("a");
            Checks.holds(redisson.getCuckooFilter(key + 2).remove("a"));
            redisson.getCountMin(key + 3).init(org.redisson.api.countmin.CountMinInitArgs.dimensions(100, 5));
            Checks.equal(7L, redisson.getCountMin(key + 3).add("a", 7));
            redisson.getTopK(key + 4).init(1);
            redisson.getTopK(key + 4).add(List.<Object>of("a", "b", "b"));
            Checks.equal(List.of("b"), redisson.getTopK(key + 4).list());
            redisson.getTDigest(key + 5).create();
            redisson.getTDigest(key + 5).add(1, 2, 3);
            Checks.equal(List.of(2.0), redisson.getTDigest(key + 5).quantile(0.5));
        });
    }

    public interface Greeter {
        String greet(String name);
    }

    public static class Answer implements Callable<Integer>, Serializable {
        @Override
        public Integer call() {
            return 42;
        }
    }

    public static class Words implements RCollectionMapper<String, String, Integer>, RReducer<String, Integer> {
        @Override
        public void map(String word, RCollector<String, Integer> collector) {
            collector.emit(word, 1);
        }

        @Override
        public Integer reduce(String word, Iterator<Integer> counts) {
            int sum = 0;
            while (counts.hasNext()) {
                sum += counts.next();
            }
            return sum;
        }
    }

    @REntity
    public static class Customer {
        @RId private String id;
        @RIndex private String city;

        public String getId() {
            return id;
        }

        public String getCity() {
            return city;
        }

        public void setCity(String city) {
            this.city = city;
        }
    }

    private void services() {
        checks.run("batch", key -> {
            var batch = redisson.createBatch(BatchOptions.defaults().executionMode(BatchOptions.ExecutionMode.IN_MEMORY_ATOMIC));
            batch.getAtomicLong(key).incrementAndGetAsync();
            batch.getAtomicLong(key).incrementAndGetAsync();
            Checks.equal(List.of(1L, 2L), batch.execute().getResponses());
        });
        checks.run("transaction", key -> {
            var transaction = redisson.createTransaction(TransactionOptions.defaults());
            transaction.getMap(key).put("a", "b");
            transaction.getSet(key + "set").add("a");
            Checks.equal(null, redisson.getMap(key).get("a"));
            transaction.commit();
            Checks.equal("b", redisson.getMap(key).get("a"));
        });
        checks.run("script and function", key -> {
            var scripts = redisson.getScript(StringCodec.INSTANCE);
            Checks.equal(1L, scripts.eval(RScript.Mode.READ_WRITE, "return redis.call('incr', KEYS[1])", RScript.ReturnType.LONG, List.of(key)));
            var functions = redisson.getFunction(StringCodec.INSTANCE);
            functions.loadAndReplace("counting", "redis.register_function('count', function(keys) return redis.call('incr', keys[1]) end)");
            Checks.equal(2L, functions.call(key, FunctionMode.WRITE, "count", FunctionResult.LONG, List.of(key)));
        });
        checks.run("remote service", key -> {
            redisson.getRemoteService(key).register(Greeter.class, name -> "hello " + name);
            Checks.equal("hello Ann", redisson.getRemoteService(key).get(Greeter.class, 30, SECONDS, 30, SECONDS).greet("Ann"));
        });
        checks.run("executor", key -> {
            var executor = redisson.getExecutorService(key);
            executor.registerWorkers(WorkerOptions.defaults());
            Checks.equal(42, executor.submit(new Answer()).get(30, SECONDS));
            Checks.equal(42, executor.schedule(new Answer(), 50, MILLISECONDS).get(30, SECONDS));
        });
        checks.run("map and reduce", key -> {
            redisson.getExecutorService(RExecutorService.MAPREDUCE_NAME).registerWorkers(WorkerOptions.defaults().workers(2));
            RList<String> words = redisson.getList(key);
            words.addAll(List.of("a", "b", "a"));
            var job = words.<String, Integer>mapReduce().mapper(new Words()).reducer(new Words());
            Checks.equal(Map.of("a", 2, "b", 1), job.timeout(60, SECONDS).execute());
        });
        checks.run("live object", key -> {
            var customer = new Customer();
            customer.id = checks.client();
            customer.city = checks.client();
            redisson.getLiveObjectService().persist(customer);
            var found = redisson.getLiveObjectService().find(Customer.class, org.redisson.api.condition.Conditions.eq("city", checks.client()));
            Checks.equal(List.of(checks.client()), found.stream().map(Customer::getId).toList());
        });
        checks.run("reactive", key -> {
            Checks.equal(1L, redisson.reactive().getAtomicLong(key).incrementAndGet().block());
            Checks.equal(2L, redisson.rxJava().getAtomicLong(key).incrementAndGet().blockingGet());
        });
    }

    private void clientSideCache(String key) throws Exception {
        var cached = redisson.getClientSideCaching(ClientSideCachingOptions.defaults()).getBucket(key);
        redisson.getBucket(key).set("old");
        Checks.equal("old", cached.get());
        redisson.getBucket(key).set("new");
        Checks.becomes("new", cached::get);
    }

    private void search(String key) {
        var search = redisson.getSearch(StringCodec.INSTANCE);
        search.createIndex(key, IndexOptions.defaults().on(IndexType.HASH).prefix(key), FieldIndex.text("title"));
        redisson.getMap(key + 1, StringCodec.INSTANCE).put("title", "red running shoes");
        Checks.equal(key + 1, search.search(key, "shoe", QueryOptions.defaults()).getDocuments().get(0).getId());
        Checks.equal(1.0, search.info(key).getDocs());
    }
}
