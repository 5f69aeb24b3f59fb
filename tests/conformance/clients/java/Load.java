import java.util.function.ToLongFunction;

/** A thread that increments a counter through one client, while the test disturbs the servers. */
final class Load {
    /** So many increments in a row show that the client works. */
    private static final int STREAK = 20;

    private final Checks checks;
    private volatile int streak;
    /** The errors, and the replies that were not the last reply plus one. */
    private volatile int surprises;

    /** The test moves the slot of the counter's hash tag, and kills that slot's primary. */
    Load(Checks checks, ToLongFunction<String> increment) {
        this.checks = checks;
        new Thread(() -> run(increment, "{load}" + checks.client())).start();
    }

    private void run(ToLongFunction<String> increment, String key) {
        long last = 0;
        while (true) {
            try {
                long count = increment.applyAsLong(key);
                record(count == last + 1);
                last = count;
            } catch (RuntimeException error) {
                System.err.println(checks.client() + ": " + error);
                record(false);
            }
            java.util.concurrent.locks.LockSupport.parkNanos(5_000_000);
        }
    }

    private synchronized void record(boolean isExpected) {
        streak = isExpected ? streak + 1 : 0;
        surprises += isExpected ? 0 : 1;
    }

    /** Checks that the client works after an event. Only a crash may have surprised it. */
    void verify(String event) {
        checks.run("after " + event, key -> {
            synchronized (this) {
                streak = 0;
            }
            Checks.becomes(true, () -> streak >= STREAK);
            Checks.holds(surprises == 0 || event.equals("a crash"));
        });
    }
}
