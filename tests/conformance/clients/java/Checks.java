import java.util.Objects;
import java.util.concurrent.Callable;

/** Runs the checks of one client, and prints their outcomes in the form that the test reads. */
record Checks(String client) {
    private static final long TIMEOUT_MS = 60_000;

    interface Body {
        /** The key is the check's own. It has a hash tag, so longer names are in the same slot. */
        void run(String key) throws Exception;
    }

    Checks(String library, int protocol) {
        this(library + (protocol == 0 ? "" : "-resp" + protocol));
    }

    void run(String name, Body body) {
        try {
            body.run("{" + client + "-" + name.replace(' ', '-') + "}");
            report(name, "ok");
        } catch (Exception | AssertionError failure) {
            report(name, lacksCommand(failure) ? "lacks a command" : "failed");
            System.err.println(client + " " + name + ":");
            failure.printStackTrace();
        }
    }

    void report(String name, String outcome) {
        System.out.println("outcome\t" + client + " " + name + "\t" + outcome);
    }

    static boolean lacksCommand(Throwable failure) {
        return failure != null
                && (String.valueOf(failure.getMessage()).matches("(?is).*unknown (Redis )?command.*") || lacksCommand(failure.getCause()));
    }

    static void equal(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }

    static void holds(boolean condition) {
        equal(true, condition);
    }

    /** Polls until the value is the expected one. */
    static void becomes(Object expected, Callable<Object> actual) throws Exception {
        long deadline = System.currentTimeMillis() + TIMEOUT_MS;
        while (!Objects.equals(expected, actual.call())) {
            if (System.currentTimeMillis() > deadline) {
                throw new AssertionError("waited in vain for " + expected);
            }
            Thread.sleep(20);
        }
    }
}
