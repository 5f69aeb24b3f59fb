package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;

import java.io.IOException;
import java.net.CookieManager;
import java.net.URI;
import java.net.http.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.junit.jupiter.api.*;
import org.junit.jupiter.api.function.Executable;
import org.springframework.boot.SpringApplication;
import org.springframework.cache.CacheManager;
import org.springframework.context.ConfigurableApplicationContext;

@Timeout(180)
class ShopTest {
    private static final int SUPPLY = 200;
    private static final int BUYERS = 16;

    private Servers servers;
    private ConfigurableApplicationContext shop;

    /** A browser with its own session. */
    private class Buyer {
        private final HttpClient browser = HttpClient.newBuilder().cookieHandler(new CookieManager()).build();

        int send(String method, String path) throws Exception {
            var uri = URI.create("http://127.0.0.1:" + shop.getEnvironment().getProperty("local.server.port") + path);
            var request = HttpRequest.newBuilder(uri).method(method, HttpRequest.BodyPublishers.noBody()).build();
            return browser.send(request, HttpResponse.BodyHandlers.discarding()).statusCode();
        }

        /** Repeats a request until its outcome is known. */
        int insist(String method, String path) throws Exception {
            while (true) {
                try {
                    int status = send(method, path);
                    if (status < 500 && status != 429) {
                        return status;
                    }
                } catch (IOException closed) {
                    // Tomcat closes the connection after an error. The outcome is unknown here too.
                }
                Thread.sleep(100);
            }
        }
    }

    @BeforeEach
    void open() throws Exception {
        servers = new Servers();
        shop = SpringApplication.run(Shop.class, servers.option(), "--server.port=0", "--logging.level.root=off");
    }

    @AfterEach
    void close() {
        shop.close();
    }

    @Test
    void sellsExactlyTheStockThroughAKilledPrimary() throws Throwable {
        sellThrough(servers::killPrimary);
    }

    @Test
    void sellsExactlyTheStockThroughAFrozenPrimary() throws Throwable {
        sellThrough(servers::freezePrimary);
    }

    private void sellThrough(Executable fault) throws Throwable {
        Set<String> confirmed = ConcurrentHashMap.newKeySet();
        var threads = Executors.newCachedThreadPool();
        List<Future<?>> buyers = new ArrayList<>();
        for (int number = 0; number < BUYERS; number++) {
            String name = "buyer" + number;
            buyers.add(threads.submit(() -> buyUntilSoldOut(name, confirmed)));
        }
        await().atMost(Duration.ofMinutes(1)).pollInterval(Duration.ofMillis(1)).until(() -> confirmed.size() >= SUPPLY / 4);
        fault.execute();
        assertThat(confirmed).as("the sale is still on").hasSizeLessThan(SUPPLY);
        for (var buyer : buyers) {
            buyer.get();
        }

        assertThat(confirmed).hasSize(SUPPLY);
        assertThat(shop.getBean(Stock.class).orders("teapot").readAll()).isEqualTo(confirmed);
        await().atMost(Duration.ofMinutes(1)).until(() -> shop.getBean(Shipping.class).shipped("teapot").readAll().equals(confirmed));
    }

    private Void buyUntilSoldOut(String name, Set<String> confirmed) throws Exception {
        var buyer = new Buyer();
        assertThat(buyer.insist("POST", "/login?name=" + name)).isEqualTo(200);
        for (int number = 0; ; number++) {
            int status = buyer.insist("PUT", "/products/teapot/orders/" + number);
            if (status == 409) {
                return null;
            }
            assertThat(status).isEqualTo(200);
            confirmed.add(name + ":" + number);
        }
    }

    @Test
    void limitsABuyerWhoIsLoggedIn() throws Exception {
        var buyer = new Buyer();
        assertThat(buyer.send("PUT", "/products/cup/orders/1")).isEqualTo(401);
        buyer.send("POST", "/login?name=ann");
        assertThat(buyer.send("PUT", "/products/cup/orders/1")).isEqualTo(200);
        await().atMost(Duration.ofMinutes(1)).pollInterval(Duration.ofMillis(1)).until(() -> buyer.send("PUT", "/products/cup/orders/1") == 429);
        assertThat(shop.getBean(Stock.class).orders("cup").size()).isEqualTo(1);
    }

    @Test
    void cachesAProduct() throws Exception {
        assertThat(new Buyer().send("GET", "/products/cup")).isEqualTo(200);
        await().until(() -> shop.getBean(CacheManager.class).getCache("products").get("cup") != null);
    }
}
