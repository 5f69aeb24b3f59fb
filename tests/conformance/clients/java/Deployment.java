import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.File;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.Arrays;
import java.util.List;

/**
 * The servers under test, as the environment describes them.
 *
 * @param ports those of the server, of the sentinels, or of the cluster's nodes
 * @param password null for servers without a password and without TLS
 */
record Deployment(String topology, List<Integer> ports, String password) {
    static final String HOST = "127.0.0.1";
    /** The name under which the sentinels know the primary. */
    static final String PRIMARY = "m";

    static Deployment fromEnvironment() throws Exception {
        var ports = Arrays.stream(System.getenv("PORTS").split(",")).map(Integer::valueOf).toList();
        var deployment = new Deployment(System.getenv("TOPOLOGY"), ports, System.getenv("PASSWORD"));
        if (deployment.isSecure()) {
            trust(System.getenv("CA_FILE"));
        }
        return deployment;
    }

    /** Makes all clients of this process trust the authority in a PEM file. */
    private static void trust(String path) throws Exception {
        var store = KeyStore.getInstance("PKCS12");
        store.load(null, null);
        try (var pem = new FileInputStream(path)) {
            store.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(pem));
        }
        var file = new File(path + ".p12");
        try (var out = new FileOutputStream(file)) {
            store.store(out, "changeit".toCharArray());
        }
        System.setProperty("javax.net.ssl.trustStore", file.getPath());
        System.setProperty("javax.net.ssl.trustStorePassword", "changeit");
    }

    boolean isSecure() {
        return password != null;
    }

    boolean isCluster() {
        return topology.equals("cluster");
    }

    boolean hasSentinels() {
        return topology.equals("sentinel");
    }

    /** The versions of RESP to try. With 0, a client keeps all of its default options. */
    List<Integer> protocols() {
        return isSecure() ? List.of(2, 3) : List.of(0);
    }

    List<String> addresses() {
        return ports.stream().map(port -> HOST + ":" + port).toList();
    }

    List<String> urls() {
        return addresses().stream().map(address -> (isSecure() ? "rediss://" : "redis://") + address).toList();
    }
}
