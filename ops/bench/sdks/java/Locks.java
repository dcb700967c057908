import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.support.Observers;
import io.github.mortiselock.MortiseClient;
import java.time.Duration;
import java.util.stream.Stream;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;

/**
 * A client with its default settings and its usual lock recipe. All workers share it and its one session.
 *
 * @param reusesNames whether each worker keeps one name, because a new name would cost additional requests
 */
record Locks(AutoCloseable client, boolean reusesNames, Recipe recipe) {
    private static final Duration TTL = Duration.ofSeconds(10);

    interface Recipe {
        /** Waits for a lock. Closing the result releases the lock and waits for the response. */
        AutoCloseable acquire(String name) throws Exception;
    }

    static Locks open(String system, String endpoints) throws Exception {
        String[] urls = Stream.of(endpoints.split(",")).map(address -> "http://" + address).toArray(String[]::new);
        return switch (system) {
            case "mortise" -> mortise(urls);
            case "etcd" -> etcd(urls);
            case "zookeeper" -> zooKeeper(endpoints);
            default -> throw new IllegalArgumentException("unknown client " + system);
        };
    }

    private static Locks mortise(String[] urls) {
        MortiseClient client = MortiseClient.builder().endpoints(urls).ttl(TTL).build();
        return new Locks(client, false, client::lock);
    }

    private static Locks etcd(String[] urls) throws Exception {
        Client client = Client.builder().endpoints(urls).build();
        long lease = client.getLeaseClient().grant(TTL.toSeconds()).get().getID();
        client.getLeaseClient().keepAlive(lease, Observers.observer(response -> {}));
        return new Locks(client, false, name -> {
            ByteSequence key = client.getLockClient().lock(ByteSequence.from(name, UTF_8), lease).get().getKey();
            return () -> client.getLockClient().unlock(key).get();
        });
    }

    private static Locks zooKeeper(String endpoints) throws InterruptedException {
        CuratorFramework client = CuratorFrameworkFactory.builder()
                .connectString(endpoints)
                .sessionTimeoutMs((int) TTL.toMillis())
                .retryPolicy(new ExponentialBackoffRetry(1000, 3))
                .build();
        client.start();
        client.blockUntilConnected();
        return new Locks(client, true, name -> {
            // With slashes, the name would need a node for each of its components.
            InterProcessMutex mutex = new InterProcessMutex(client, "/" + name.replace('/', '-'));
            mutex.acquire();
            return mutex::release;
        });
    }

    /** Returns the name and version of the client's jar, such as "jetcd-core 0.8.7". */
    String library() {
        String jar = client.getClass().getProtectionDomain().getCodeSource().getLocation().getPath();
        return jar.replaceFirst(".*/(.+?)-(\\d.*)\\.jar", "$1 $2");
    }
}
