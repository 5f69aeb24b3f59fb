package shop;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicLong;
import org.redisson.api.RSet;
import org.redisson.api.RedissonClient;
import org.springframework.stereotype.Service;

/** Gives each piece to at most one order. */
@Service
public class Stock {
    private static final long WAIT_SECONDS = 2;
    /** Longer than a failover with Redisson's retries, so that a holder keeps its lock meanwhile. */
    private static final long LEASE_SECONDS = 15;

    private final RedissonClient redisson;
    private final AtomicLong owners = new AtomicLong();

    Stock(RedissonClient redisson) {
        this.redisson = redisson;
    }

    /** Returns whether the order has a piece. A second call for the same order takes no second piece. */
    boolean reserve(Catalog.Product product, String order) throws TimeoutException {
        var lock = redisson.getLock("lock:" + product.name());

        // By default, the thread is the owner. After a lost reply it may hold the lock without knowing. Each of its
        // later requests would then enter the lock again and renew the lease, so no other thread would ever get it.
        long owner = owners.incrementAndGet();
        if (!lock.tryLockAsync(WAIT_SECONDS, LEASE_SECONDS, SECONDS, owner).toCompletableFuture().join()) {
            throw new TimeoutException("other buyers hold the lock");
        }
        try {
            var orders = orders(product.name());
            if (orders.size() >= product.supply()) {
                return orders.contains(order);
            }
            orders.add(order);
            return true;
        } finally {
            lock.unlockAsync(owner).toCompletableFuture().join();
        }
    }

    /** The orders that have a piece of the product. */
    RSet<String> orders(String product) {
        return redisson.getSet("orders:" + product);
    }
}
