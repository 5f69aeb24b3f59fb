import static java.util.concurrent.TimeUnit.SECONDS;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisURI;
import io.lettuce.core.SocketOptions;
import io.lettuce.core.api.sync.RedisCommands;
import io.lettuce.core.masterreplica.MasterReplica;
import io.lettuce.core.resource.EpollProvider;
import java.time.Duration;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Executors;
import java.util.stream.Collectors;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.redisson.config.ReadMode;
import redis.clients.jedis.*;

/** Jedis, Lettuce and Redisson with the settings of docs/java.md. partitions/workloads.py describes the requests. */
public class Requests {
    private static final List<String> ADDRESSES = List.of(System.getenv("ADDRESSES").split(","));
    private static final boolean HAS_SENTINELS = System.getenv("TOPOLOGY").equals("sentinel");
    private static final String PASSWORD = System.getenv("PASSWORD");
    private static final String GROUP = "mymaster";
    private static final Duration TIMEOUT = Duration.ofSeconds(6);

    private final UnifiedJedis jedis = jedis();
    private final RedisCommands<String, String> lettuce = lettuce();
    private final RedissonClient redisson = redisson();

    public static void main(String[] arguments) {
        // The logs of the libraries must not mix with the answers.
        var answers = System.out;
        System.setOut(System.err);
        var root = org.slf4j.LoggerFactory.getLogger(org.slf4j.Logger.ROOT_LOGGER_NAME);
        ((ch.qos.logback.classic.Logger) root).setLevel(ch.qos.logback.classic.Level.INFO);

        var clients = new Requests();
        var threads = Executors.newCachedThreadPool();
        for (var input = new Scanner(System.in); input.hasNextLine(); ) {
            String[] words = input.nextLine().split(" ");
            threads.execute(() -> answers.println(words[0] + " " + clients.answer(words)));
        }
    }

    private String answer(String[] words) {
        try {
            return "ok " + run(words[1] + " " + words[2], words[3], words[4]);
        } catch (Exception error) {
            return "error " + error.toString().replaceAll("\\s+", " ");
        }
    }

    private Object run(String request, String key, String value) throws Exception {
        return switch (request) {
            case "jedis append" -> jedis.rpush(key, value);
            case "jedis read" -> String.join(" ", jedis.lrange(key, 0, -1));
            case "lettuce append" -> lettuce.rpush(key, value);
            case "lettuce read" -> String.join(" ", lettuce.lrange(key, 0, -1));
            case "redisson lock" -> lock(key, value.split(","));
            case "redisson unlock" -> redisson.getLock(key).unlockAsync(Long.parseLong(value)).get();
            default -> throw new IllegalArgumentException(request);
        };
    }

    /** Any thread may get the request to unlock, so the request names the owner. */
    private boolean lock(String key, String[] ownerAndLease) throws Exception {
        long owner = Long.parseLong(ownerAndLease[0]);
        long lease = Long.parseLong(ownerAndLease[1]);
        return redisson.getLock(key).tryLockAsync(1, lease, SECONDS, owner).get();
    }

    private static UnifiedJedis jedis() {
        var config = DefaultJedisClientConfig.builder().password(PASSWORD).timeoutMillis((int) TIMEOUT.toMillis());
        var pool = new ConnectionPoolConfig();
        pool.setTestOnBorrow(true);

        var nodes = ADDRESSES.stream().map(HostAndPort::from).collect(Collectors.toSet());
        if (HAS_SENTINELS) {
            var client = RedisSentinelClient.builder().masterName(GROUP).sentinels(nodes);
            client.clientConfig(config.build()).poolConfig(pool);
            // Without this timeout, Jedis goes on listening to a sentinel whose host has died.
            return client.sentinelClientConfig(config.blockingSocketTimeoutMillis(20_000).build()).build();
        }
        return RedisClient.builder().hostAndPort(nodes.iterator().next()).clientConfig(config.build()).poolConfig(pool).build();
    }

    private static RedisCommands<String, String> lettuce() {
        var userTimeout = SocketOptions.TcpUserTimeoutOptions.builder().enable(EpollProvider.isAvailable()).tcpUserTimeout(Duration.ofSeconds(10));
        var keepAlive = SocketOptions.KeepAliveOptions.builder().enable()
                .idle(Duration.ofSeconds(5)).interval(Duration.ofSeconds(2)).count(3);
        var socket = SocketOptions.builder().tcpUserTimeout(userTimeout.build()).keepAlive(keepAlive.build());

        var client = io.lettuce.core.RedisClient.create();
        client.setOptions(ClientOptions.builder().socketOptions(socket.build())
                .disconnectedBehavior(ClientOptions.DisconnectedBehavior.REJECT_COMMANDS).build());
        if (!HAS_SENTINELS) {
            return client.connect(uri(ADDRESSES.get(0))).sync();
        }

        // Spring does this for `read-from: upstream`.
        var group = RedisURI.builder().withSentinelMasterId(GROUP).withPassword(PASSWORD.toCharArray()).withTimeout(TIMEOUT);
        ADDRESSES.forEach(address -> group.withSentinel(uri(address)));
        var connection = MasterReplica.connect(client, io.lettuce.core.codec.StringCodec.UTF8, group.build());
        connection.setReadFrom(ReadFrom.UPSTREAM);
        return connection.sync();
    }

    private static RedisURI uri(String address) {
        return RedisURI.create("redis://" + PASSWORD + "@" + address + "?timeout=" + TIMEOUT.toSeconds() + "s");
    }

    private static RedissonClient redisson() {
        var config = new Config().setPassword(PASSWORD);
        var urls = ADDRESSES.stream().map(address -> "redis://" + address).toArray(String[]::new);
        if (HAS_SENTINELS) {
            config.useSentinelServers().setMasterName(GROUP).addSentinelAddress(urls)
                    .setReadMode(ReadMode.MASTER).setTimeout((int) TIMEOUT.toMillis());
        } else {
            config.useSingleServer().setAddress(urls[0]).setTimeout((int) TIMEOUT.toMillis());
        }
        return Redisson.create(config);
    }
}
