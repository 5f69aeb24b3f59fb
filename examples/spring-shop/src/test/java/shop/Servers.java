package shop;

import java.io.IOException;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Collectors;
import org.springframework.util.FileSystemUtils;

/** A primary, two replicas and three sentinels on this machine. They end with the JVM. */
final class Servers {
    private static final String PROGRAM = System.getenv().getOrDefault("OCHRE_SERVER", "ochre-server");
    private static final long TIMEOUT_MS = 60_000;

    private final Path folder = Files.createTempDirectory("spring-shop");
    /** The first is the primary. */
    private final List<Process> processes = new ArrayList<>();
    private final List<Integer> sentinels = new ArrayList<>();

    Servers() throws Exception {
        Runtime.getRuntime().addShutdownHook(new Thread(this::stop));
        String durable = "appendonly yes\nmin-sync-replicas 1\nrepl-diskless-sync-delay 0\n";
        int primary = start(durable);
        start(durable + "replicaof 127.0.0.1 " + primary);
        start(durable + "replicaof 127.0.0.1 " + primary);
        await(primary, "INFO replication", "sync_state:leader");
        await(primary, "INFO replication", "connected_slaves:2");
        String watching = "sentinel monitor shop 127.0.0.1 " + primary + " 2\nsentinel down-after-milliseconds shop 1500\n"
                + "sentinel failover-timeout shop 6000\n";
        for (int count = 0; count < 3; count++) {
            sentinels.add(start(watching, "--sentinel"));
        }
        System.out.println("The primary has the port " + primary + ", and the sentinels have " + sentinels + ".");
        for (int sentinel : sentinels) {
            await(sentinel, "INFO sentinel", "slaves=2,sentinels=3");
        }
    }

    /** The option that points the shop at the sentinels. */
    String option() {
        return sentinels.stream().map(port -> "127.0.0.1:" + port)
                .collect(Collectors.joining(",", "--spring.data.redis.sentinel.nodes=", ""));
    }

    void killPrimary() {
        processes.get(0).destroyForcibly();
    }

    /** Stops the primary, and leaves its connections open. */
    void freezePrimary() throws Exception {
        new ProcessBuilder("sh", "-c", "kill -STOP " + processes.get(0).pid()).start().waitFor();
    }

    /** Starts a process with a configuration, and returns its port. */
    private int start(String configuration, String... options) throws IOException {
        int port;
        try (var free = new ServerSocket(0)) {
            port = free.getLocalPort();
        }
        Path own = Files.createDirectory(folder.resolve(String.valueOf(port)));
        Path file = Files.writeString(own.resolve("ochre.conf"), "bind 127.0.0.1\nport " + port + "\n" + configuration);
        var command = new ProcessBuilder(PROGRAM, file.toString()).directory(own.toFile());
        command.command().addAll(List.of(options));
        processes.add(command.redirectErrorStream(true).redirectOutput(own.resolve("log").toFile()).start());
        return port;
    }

    /** Waits until the reply to a command contains a text. */
    private static void await(int port, String command, String text) throws InterruptedException {
        String reply = "";
        for (long deadline = System.currentTimeMillis() + TIMEOUT_MS; !reply.contains(text); Thread.sleep(50)) {
            if (System.currentTimeMillis() > deadline) {
                throw new IllegalStateException("port " + port + " does not say " + text + ": " + reply);
            }
            try (var socket = new Socket("127.0.0.1", port)) {
                socket.getOutputStream().write((command + "\r\n").getBytes());
                socket.shutdownOutput();
                reply = new String(socket.getInputStream().readAllBytes());
            } catch (IOException notYet) {
                reply = notYet.toString();
            }
        }
    }

    private void stop() {
        processes.forEach(process -> process.destroyForcibly().onExit().join());
        FileSystemUtils.deleteRecursively(folder.toFile());
    }
}
