package shop;

import java.io.Serializable;
import java.util.Map;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.http.HttpStatus;
import org.springframework.stereotype.Service;
import org.springframework.web.server.ResponseStatusException;

/** The products, behind a cache. */
@Service
public class Catalog {
    /** The supply is the number of pieces before the first sale. */
    public record Product(String name, int priceInCents, int supply) implements Serializable {}

    /** This stands for a slow database. */
    private static final Map<String, Product> DATABASE =
            Map.of("teapot", new Product("teapot", 2900, 200), "cup", new Product("cup", 450, 1_000_000));

    @Cacheable("products")
    public Product find(String name) {
        if (!DATABASE.containsKey(name)) {
            throw new ResponseStatusException(HttpStatus.NOT_FOUND);
        }
        return DATABASE.get(name);
    }
}
