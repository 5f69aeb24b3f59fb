package shop;

import io.lettuce.core.ClientOptions.DisconnectedBehavior;
import io.lettuce.core.SocketOptions;
import io.lettuce.core.SocketOptions.KeepAliveOptions;
import io.lettuce.core.SocketOptions.TcpUserTimeoutOptions;
import io.lettuce.core.resource.EpollProvider;
import java.time.Duration;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import org.redisson.config.ReadMode;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.data.redis.autoconfigure.DataRedisProperties;
import org.springframework.boot.data.redis.autoconfigure.LettuceClientOptionsBuilderCustomizer;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.context.annotation.Bean;
import org.springframework.scheduling.annotation.EnableScheduling;

/** The application, and its two clients: Lettuce for Spring's cache and sessions, and Redisson. */
@SpringBootApplication
@EnableCaching
@EnableScheduling
public class Shop {
    public static void main(String[] arguments) {
        SpringApplication.run(Shop.class, arguments);
    }

    /** By default, Lettuce sends a command again if its reply was lost. */
    @Bean
    LettuceClientOptionsBuilderCustomizer neverRepeatCommands() {
        return options -> options.disconnectedBehavior(DisconnectedBehavior.REJECT_COMMANDS);
    }

    /** By default, Lettuce keeps its connection to a host that has lost its power. */
    @Bean
    LettuceClientOptionsBuilderCustomizer noticeDeadHosts() {
        var userTimeout = TcpUserTimeoutOptions.builder().enable(EpollProvider.isAvailable()).tcpUserTimeout(Duration.ofSeconds(10));
        var keepAlive = KeepAliveOptions.builder().enable().idle(Duration.ofSeconds(5)).interval(Duration.ofSeconds(2)).count(3);
        var socket = SocketOptions.builder().tcpUserTimeout(userTimeout.build()).keepAlive(keepAlive.build());
        return options -> options.socketOptions(socket.build());
    }

    @Bean(destroyMethod = "shutdown")
    RedissonClient redisson(DataRedisProperties redis) {
        var config = new Config().setCodec(StringCodec.INSTANCE).setPassword(redis.getPassword());
        if (redis.getSentinel() == null) {
            config.useSingleServer().setAddress("redis://" + redis.getHost() + ":" + redis.getPort());
            return Redisson.create(config);
        }

        var servers = config.useSentinelServers().setMasterName(redis.getSentinel().getMaster());
        redis.getSentinel().getNodes().forEach(node -> servers.addSentinelAddress("redis://" + node));
        // By default, Redisson reads from replicas. They may not have the last order yet.
        servers.setReadMode(ReadMode.MASTER);
        return Redisson.create(config);
    }
}
