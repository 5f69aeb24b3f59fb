package shop;

import jakarta.servlet.http.HttpServletRequest;
import java.time.Duration;
import java.util.concurrent.TimeoutException;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;
import org.springframework.http.HttpStatus;
import org.springframework.http.ResponseEntity;
import org.springframework.web.bind.annotation.*;

/** The shop's HTTP interface. */
@RestController
public class Counter {
    record Sales(int ordered, int shipped) {}

    private static final int ORDERS_PER_SECOND = 20;

    private final Catalog catalog;
    private final Stock stock;
    private final Shipping shipping;
    private final RedissonClient redisson;

    Counter(Catalog catalog, Stock stock, Shipping shipping, RedissonClient redisson) {
        this.catalog = catalog;
        this.stock = stock;
        this.shipping = shipping;
        this.redisson = redisson;
    }

    /** A real shop checks a password here. */
    @PostMapping("/login")
    void login(@RequestParam String name, HttpServletRequest request) {
        request.getSession().setAttribute("buyer", name);
    }

    @GetMapping("/products/{product}")
    Catalog.Product product(@PathVariable String product) {
        return catalog.find(product);
    }

    @GetMapping("/products/{product}/sales")
    Sales sales(@PathVariable String product) {
        return new Sales(stock.orders(product).size(), shipping.shipped(product).size());
    }

    /** Buys one piece. After the status 500, the buyer repeats the request with the same number. */
    @PutMapping("/products/{product}/orders/{number}")
    ResponseEntity<String> buy(
            @PathVariable String product, @PathVariable long number, @SessionAttribute(required = false) String buyer)
            throws TimeoutException {
        if (buyer == null) {
            return ResponseEntity.status(HttpStatus.UNAUTHORIZED).body("log in first\n");
        }
        var limiter = redisson.getRateLimiter("limit:" + buyer);
        limiter.trySetRate(RateType.OVERALL, ORDERS_PER_SECOND, Duration.ofSeconds(1), Duration.ofMinutes(10));
        if (!limiter.tryAcquire()) {
            return ResponseEntity.status(HttpStatus.TOO_MANY_REQUESTS).body("too many orders\n");
        }
        String order = buyer + ":" + number;
        if (!stock.reserve(catalog.find(product), order)) {
            return ResponseEntity.status(HttpStatus.CONFLICT).body("sold out\n");
        }
        shipping.enqueue(product, order);
        return ResponseEntity.ok("ordered\n");
    }
}
