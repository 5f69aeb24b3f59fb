package shop;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.Map;
import java.util.UUID;
import org.redisson.api.RSet;
import org.redisson.api.RStream;
import org.redisson.api.RedissonClient;
import org.redisson.api.stream.StreamAddArgs;
import org.redisson.api.stream.StreamCreateGroupArgs;
import org.redisson.api.stream.StreamMessageId;
import org.redisson.api.stream.StreamReadGroupArgs;
import org.redisson.client.RedisException;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.stereotype.Service;

/** The queue of orders, and its worker. Each order is delivered to a worker at least once. */
@Service
public class Shipping {
    private static final String GROUP = "shipping";
    private static final int BATCH = 100;
    /** An order goes to a worker again if nobody has finished it within this time. */
    private static final long ABANDONED_SECONDS = 5;

    private final String worker = UUID.randomUUID().toString();
    private final RedissonClient redisson;
    private final RStream<String, String> queue;

    Shipping(RedissonClient redisson) {
        this.redisson = redisson;
        queue = redisson.getStream("queue:orders");
        try {
            queue.createGroup(StreamCreateGroupArgs.name(GROUP).id(StreamMessageId.ALL).makeStream());
        } catch (RedisException error) {
            if (!error.getMessage().startsWith("BUSYGROUP")) {
                throw error;
            }
        }
    }

    void enqueue(String product, String order) {
        queue.add(StreamAddArgs.entries("product", product, "order", order));
    }

    @Scheduled(fixedDelay = 100)
    void work() {
        queue.autoClaim(GROUP, worker, ABANDONED_SECONDS, SECONDS, StreamMessageId.ALL, BATCH).getMessages().forEach(this::ship);
        queue.readGroup(GROUP, worker, StreamReadGroupArgs.neverDelivered().count(BATCH)).forEach(this::ship);
    }

    /** A real shop inserts the order into a table with a unique key here. */
    private void ship(StreamMessageId id, Map<String, String> entry) {
        shipped(entry.get("product")).add(entry.get("order"));
        queue.remove(id);
        queue.ack(GROUP, id);
    }

    RSet<String> shipped(String product) {
        return redisson.getSet("shipped:" + product);
    }
}
