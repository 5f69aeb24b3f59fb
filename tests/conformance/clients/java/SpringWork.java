import jakarta.servlet.http.HttpSession;
import java.net.CookieManager;
import java.net.URI;
import java.net.http.*;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.cache.CacheManager;
import org.springframework.cache.annotation.*;
import org.springframework.data.redis.core.*;
import org.springframework.data.redis.core.script.RedisScript;
import org.springframework.web.bind.annotation.*;

/** A Spring Boot application with Data Redis, Cache and Session, which only properties configure. */
@EnableAutoConfiguration
@EnableCaching
@RestController
public class SpringWork {
    private static final AtomicInteger LOADS = new AtomicInteger();

    @GetMapping("/price")
    @Cacheable("prices")
    public String price() {
        return "load " + LOADS.incrementAndGet();
    }

    @GetMapping("/visits")
    public String visits(HttpSession session) {
        int visits = session.getAttribute("visits") instanceof Integer count ? count + 1 : 1;
        session.setAttribute("visits", visits);
        return "visit " + visits;
    }

    private static Map<String, Object> properties(Deployment servers, String driver) {
        Map<String, Object> redis = new HashMap<>(Map.of("client-type", driver));
        String nodes = String.join(",", servers.addresses());
        if (servers.isCluster()) {
            redis.put("cluster.nodes", nodes);
        } else if (servers.hasSentinels()) {
            redis.put("sentinel.master", Deployment.PRIMARY);
            redis.put("sentinel.nodes", nodes);
        } else {
            redis.put("host", Deployment.HOST);
            redis.put("port", servers.ports().get(0));
        }
        // These are the settings of docs/java.md.
        if (servers.isSecure()) {
            redis.put("password", servers.password());
            redis.put("ssl.enabled", true);
            redis.put("timeout", "6s");
            redis.put("lettuce.cluster.refresh.period", "5s");
            if (servers.hasSentinels()) {
                redis.put("sentinel.password", servers.password());
            }
        }
        Map<String, Object> all = new HashMap<>();
        redis.forEach((name, value) -> all.put("spring.data.redis." + name, value));
        all.put("server.address", Deployment.HOST);
        all.put("server.port", 0);
        all.put("spring.main.banner-mode", "off");
        all.put("spring.cache.type", "redis");
        all.put("spring.cache.redis.time-to-live", "10m");
        all.put("spring.cache.redis.key-prefix", driver);
        return all;
    }

    static SpringApplicationBuilder application(Deployment servers, String driver) {
        return new SpringApplicationBuilder(SpringWork.class).properties(properties(servers, driver));
    }

    static Load run(Deployment servers, String driver) {
        var checks = new Checks("spring-" + driver);
        var context = application(servers, driver).run();
        var redis = context.getBean(StringRedisTemplate.class);
        var browser = HttpClient.newBuilder().cookieHandler(new CookieManager()).build();
        var site = URI.create("http://" + Deployment.HOST + ":" + context.getEnvironment().getProperty("local.server.port"));
        checks.run("template", key -> {
            Checks.holds(redis.opsForValue().setIfAbsent(key, "值", Duration.ofMinutes(10)));
            Checks.equal("值", redis.opsForValue().get(key));
            redis.opsForZSet().add(key + "ranks", "ann", 1.5);
            Checks.equal(1.5, redis.opsForZSet().score(key + "ranks", "ann"));
            var script = RedisScript.of("return redis.call('incr', KEYS[1])", Long.class);
            Checks.equal(1L, redis.execute(script, List.of(key + "count")));
        });
        // Spring has no transactions in a cluster, and no pipelines with Jedis.
        if (!servers.isCluster()) {
            checks.run("pipeline", key -> Checks.equal(List.of(1L, 2L), redis.executePipelined((RedisCallback<?>) connection -> {
                connection.stringCommands().incr(key.getBytes());
                connection.stringCommands().incr(key.getBytes());
                return null;
            })));
            checks.run("transaction", key -> Checks.equal(List.of(1L), redis.execute((RedisCallback<?>) connection -> {
                connection.multi();
                connection.stringCommands().incr(key.getBytes());
                return connection.exec();
            })));
        }
        checks.run("cache", key -> {
            String first = get(browser, site, "/price");
            // Spring may store the value in the background.
            Checks.becomes(true, () -> redis.hasKey(driver + "prices::SimpleKey []"));
            Checks.equal(first, get(browser, site, "/price"));
            context.getBean(CacheManager.class).getCache("prices").invalidate();
            Checks.holds(!first.equals(get(browser, site, "/price")));
        });
        checks.run("session", key -> {
            Checks.equal("visit 1", get(browser, site, "/visits"));
            Checks.equal("visit 2", get(browser, site, "/visits"));
        });
        return new Load(checks, redis.opsForValue()::increment);
    }

    private static String get(HttpClient browser, URI site, String path) throws Exception {
        var response = browser.send(HttpRequest.newBuilder(site.resolve(path)).build(), HttpResponse.BodyHandlers.ofString());
        Checks.equal(200, response.statusCode());
        return response.body();
    }
}
