import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.function.Consumer;

/**
 * Real work with each Java client. tests/it/clients/java_and_go describes the input and the output.
 */
public class Main {
    public static void main(String[] arguments) throws Exception {
        // The logs of the libraries must not mix with the outcomes.
        System.setProperty("org.springframework.boot.logging.LoggingSystem", "none");
        var root = org.slf4j.LoggerFactory.getLogger(org.slf4j.Logger.ROOT_LOGGER_NAME);
        ((ch.qos.logback.classic.Logger) root).setLevel(ch.qos.logback.classic.Level.OFF);
        int status = 1;
        try {
            var deployment = Deployment.fromEnvironment();
            switch (arguments[0]) {
                case "work" -> follow(work(deployment));
                case "advice" -> follow(Advice.prepare(deployment));
                case "unknown-outcomes" -> UnknownOutcomes.run(deployment);
                case "redisson-methods" -> RedissonMethods.run(deployment);
                default -> throw new IllegalArgumentException(arguments[0]);
            }
            status = 0;
        } catch (Exception failure) {
            failure.printStackTrace();
        }
        // The clients' threads would keep the process alive.
        Runtime.getRuntime().halt(status);
    }

    private static List<Consumer<String>> work(Deployment deployment) {
        List<Consumer<String>> checks = new ArrayList<>();
        for (int protocol : deployment.protocols()) {
            checks.add(JedisWork.run(deployment, protocol)::verify);
            checks.add(LettuceWork.run(deployment, protocol)::verify);
            checks.add(RedissonWork.run(deployment, protocol)::verify);
        }
        checks.add(SpringWork.run(deployment, "lettuce")::verify);
        checks.add(SpringWork.run(deployment, "jedis")::verify);
        return checks;
    }

    /** Runs the checks after each event that the test names. */
    private static void follow(List<Consumer<String>> checks) {
        System.out.println("waiting");
        for (var input = new Scanner(System.in); input.hasNextLine(); ) {
            String event = input.nextLine();
            checks.forEach(check -> check.accept(event));
            System.out.println("waiting");
        }
    }
}
