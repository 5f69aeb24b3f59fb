import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import java.util.function.Consumer;
import org.redisson.Redisson;
import org.redisson.config.Config;

/**
 * What each client does when its connection closes after the server has run a command.
 *
 * <p>The port belongs to a proxy. It closes the connection in place of the first reply for each key that
 * begins with "cut:". The test counts how often the INCR has run.
 */
final class UnknownOutcomes {
    static void run(Deployment proxy) {
        String url = proxy.urls().get(0);
        increment("jedis", JedisWork.builder(proxy, 0).build()::incr);
        increment("lettuce", RedisClient.create(url).connect().sync()::incr);

        var rejecting = RedisClient.create(url);
        var reject = ClientOptions.DisconnectedBehavior.REJECT_COMMANDS;
        rejecting.setOptions(ClientOptions.builder().disconnectedBehavior(reject).build());
        increment("lettuce-reject-commands", rejecting.connect().sync()::incr);

        var filtering = RedisClient.create(url);
        filtering.setOptions(ClientOptions.builder().replayFilter(command -> true).build());
        increment("lettuce-replay-filter", filtering.connect().sync()::incr);

        var config = new Config();
        config.useSingleServer().setAddress(url);
        var redisson = Redisson.create(config);
        increment("redisson", key -> redisson.getAtomicLong(key).incrementAndGet());

        config.useSingleServer().setRetryAttempts(0);
        var withoutRetries = Redisson.create(config);
        increment("redisson-no-retries", key -> withoutRetries.getAtomicLong(key).incrementAndGet());
    }

    private static void increment(String client, Consumer<String> incr) {
        String outcome = "no error";
        try {
            incr.accept("cut:" + client);
        } catch (RuntimeException error) {
            outcome = "an error";
        }
        System.out.println("outcome\t" + client + "\t" + outcome);
    }
}
