// A limit, a lock and two queues from Java, shared with a Rust kit that has the prefix "shop:".
//
// Run it in the crate's directory with Jedis on the class path: `java examples/Shop.java PORT`.
// The contract is in docs/kit/functions.md.
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.UUID;
import redis.clients.jedis.RedisClient;

public class Shop {
    static RedisClient server;

    static Object call(String function, String kind, String name, Object... arguments) {
        String key = "shop:ochre:" + kind + ":{" + name + "}";
        return server.fcall("ochre_v1_" + function, List.of(key), Arrays.stream(arguments).map(String::valueOf).toList());
    }

    /** The first number of a reply says whether the call has got what it asked for. */
    static boolean isGranted(List<?> reply) {
        return reply.get(0).equals(1L);
    }

    public static void main(String[] arguments) throws Exception {
        server = RedisClient.create("127.0.0.1", Integer.parseInt(arguments[0]));
        server.functionLoadReplace(Files.readString(Path.of("ochre.lua")));

        // In Rust: kit.limiter("api", Quota::per_hour(3)).take("ann")
        var limit = (List<?>) call("limit", "rate", "api:ann", UUID.randomUUID(), 1, 3, 3_600_000);
        if (!isGranted(limit)) {
            throw new IllegalStateException("too many requests; again in " + limit.get(2) + " ms");
        }

        // In Rust: kit.lock("stock:42").acquire(). Work that may outlast the lease must call lock_renew.
        var holder = UUID.randomUUID();
        List<?> lock;
        while (!isGranted(lock = (List<?>) call("lock", "lock", "stock:42", holder, 30_000))) {
            Thread.sleep(50);
        }
        try {
            // In Rust: kit.queue("orders").send_with_id("order 1", &token)
            call("job_send", "queue", "orders", "order 1", lock.get(1));
        } finally {
            call("unlock", "lock", "stock:42", holder);
        }

        // In Rust: kit.queue("mail").inbox().take(), until the queue is empty.
        while (true) {
            var delivery = UUID.randomUUID();
            var job = (List<?>) call("job_take", "queue", "mail", delivery, 30_000, 5);
            if (!isGranted(job)) {
                break;
            }
            System.out.println("job " + job.get(1) + ", attempt " + job.get(3) + ": a mail to " + job.get(2));
            call("job_end", "queue", "mail", delivery, job.get(1));
        }
        server.close();
    }
}
