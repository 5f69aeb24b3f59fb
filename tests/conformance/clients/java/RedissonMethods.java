import java.lang.reflect.*;
import java.time.Duration;
import java.time.Instant;
import java.util.*;
import java.util.concurrent.*;
import java.util.regex.Pattern;
import java.util.stream.StreamSupport;
import org.redisson.api.*;

/**
 * Calls every method of every Redisson object whose arguments are plain values, to run as many of its
 * scripts as possible. Each call gets a fresh object with some content. The outcome is the result, which the
 * test compares with the result on Redis.
 */
final class RedissonMethods {
    /** Objects that need the modules, which the reference lacks, or that are no data. */
    private static final Pattern OTHER_OBJECTS =
            Pattern.compile("get(BloomFilterNative|CuckooFilter|CountMin|TopK|TDigest|TimeSeriesNative|.*Service|.*Adder|.*Topic)");
    /** Methods that leave the database, or wait for another client. */
    private static final Pattern OTHER_METHODS = Pattern.compile(".*Async|migrate|move|await|transfer|tryTransfer|toString|hashCode");
    /** Methods whose result depends on chance, on the time or on the server's representation. */
    private static final Pattern VARYING = Pattern.compile("(?i).*(random|memory|idle|timeToLive|expireTime|leaseTime|dump|frequency|encoding|referenceCount).*");
    /** Methods that prepare an object, in this order. */
    private static final Pattern SETUP = Pattern.compile("trySet(Capacity|Permits|Count|Rate)|tryInit");
    private static final Pattern WRITE = Pattern.compile("add|put|set|lock");
    private static final long BLOCKED_SECONDS = 3;

    static void run(Deployment server) throws Exception {
        var redisson = RedissonWork.connect(server, 0);
        List<Callable<Void>> objects = new ArrayList<>();
        for (Method getter : RedissonClient.class.getMethods()) {
            boolean takesName = Arrays.equals(getter.getParameterTypes(), new Class<?>[] {String.class});
            if (takesName && !OTHER_OBJECTS.matcher(getter.getName()).matches()) {
                objects.add(() -> callAll(redisson, getter));
            }
        }
        for (var result : Executors.newFixedThreadPool(4).invokeAll(objects)) {
            result.get();
        }
    }

    private static Void callAll(RedissonClient redisson, Method getter) throws Exception {
        var checks = new Checks(getter.getName());
        var methods = new TreeMap<String, Method>();
        for (Method method : getter.getReturnType().getMethods()) {
            boolean isPlain = Arrays.stream(method.getParameterTypes()).allMatch(type -> argument(type, "") != null);
            if (isPlain && !OTHER_METHODS.matcher(method.getName()).matches()) {
                var types = Arrays.stream(method.getParameterTypes()).map(Class::getSimpleName).toList();
                methods.put(method.getName() + types, method);
            }
        }
        // A lock belongs to a thread.
        var thread = Executors.newCachedThreadPool();
        int number = 0;
        for (var entry : methods.entrySet()) {
            String key = getter.getName() + number++;
            var outcome = thread.submit(() -> {
                Object object = getter.invoke(redisson, key);
                prepare(object, methods.values(), SETUP, key);
                prepare(object, methods.values(), WRITE, key);
                return call(object, entry.getValue(), key);
            });
            try {
                checks.report(entry.getKey(), outcome.get(BLOCKED_SECONDS, TimeUnit.SECONDS));
            } catch (TimeoutException blocked) {
                checks.report(entry.getKey(), "blocks");
            } catch (ExecutionException paid) {
                // Only the commercial edition has this object.
                Checks.holds(paid.getCause().getCause() instanceof UnsupportedOperationException);
            }
        }
        return null;
    }

    /** Calls the method with the fewest arguments among those whose names match. */
    private static void prepare(Object object, Collection<Method> methods, Pattern names, String key) throws Exception {
        var matching = methods.stream().filter(method -> names.matcher(method.getName()).matches());
        var simplest = matching.min(Comparator.comparing(Method::getParameterCount));
        if (simplest.isPresent()) {
            call(object, simplest.get(), key);
        }
    }

    private static String call(Object object, Method method, String key) throws Exception {
        var arguments = Arrays.stream(method.getParameterTypes()).map(type -> argument(type, key)).toArray();
        try {
            Object value = method.invoke(object, arguments);
            boolean isOrdered = object instanceof List || object instanceof Queue || object instanceof RScoredSortedSet;
            String result = isOrdered && value instanceof List<?> list
                    ? list.stream().map(RedissonMethods::describe).toList().toString()
                    : describe(value);
            return VARYING.matcher(method.getName()).matches() ? "returns" : result;
        } catch (InvocationTargetException thrown) {
            return Checks.lacksCommand(thrown) ? "lacks a command" : "throws " + thrown.getCause().getClass().getSimpleName();
        } catch (RuntimeException whileIterating) {
            return "throws " + whileIterating.getClass().getSimpleName();
        }
    }

    /** A value of the type, or null if it is not plain. A string may be taken as another key's name. */
    private static Object argument(Class<?> type, String key) {
        Map<Class<?>, Object> values = Map.ofEntries(
                Map.entry(Object.class, "a"),
                Map.entry(Object[].class, new Object[] {"a", "b"}),
                Map.entry(String.class, key + "-other"),
                Map.entry(String[].class, new String[] {key, key + "-other"}),
                Map.entry(boolean.class, true),
                Map.entry(int.class, 2),
                Map.entry(long.class, 2L),
                Map.entry(double.class, 0.5),
                Map.entry(Number.class, 2),
                Map.entry(TimeUnit.class, TimeUnit.MINUTES),
                Map.entry(Duration.class, Duration.ofMinutes(2)),
                Map.entry(Instant.class, Instant.parse("2100-01-01T00:00:00Z")),
                Map.entry(RateType.class, RateType.OVERALL),
                Map.entry(Iterable.class, List.of("a", "b")),
                Map.entry(Collection.class, new ArrayList<>(List.of("a", "b"))),
                Map.entry(List.class, new ArrayList<>(List.of("a", "b"))),
                Map.entry(Set.class, new TreeSet<>(Set.of("a", "b"))),
                Map.entry(Map.class, new TreeMap<>(Map.of("a", 1.0, "b", 2.0))));
        return values.get(type);
    }

    /** Shows a result without what differs between runs: order, times and random ids. */
    private static String describe(Object result) {
        if (result instanceof Map<?, ?> map) {
            return describe(map.entrySet());
        }
        if (result instanceof Map.Entry<?, ?> entry) {
            return describe(entry.getKey()) + "=" + describe(entry.getValue());
        }
        if (result instanceof Iterator<?> iterator) {
            List<Object> items = new ArrayList<>();
            iterator.forEachRemaining(items::add);
            return describe(items);
        }
        if (result instanceof Iterable<?> items) {
            return StreamSupport.stream(items.spliterator(), false).map(RedissonMethods::describe).sorted().toList().toString();
        }
        boolean isSmall = result instanceof Number number && Math.abs(number.doubleValue()) < 1000;
        boolean isShort = result instanceof String text && text.matches("\\p{Print}{0,20}");
        return result == null || result instanceof Boolean || isSmall || isShort ? String.valueOf(result) : "something";
    }
}
