package io.github.mortiselock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.testing.DevCluster;
import java.net.ServerSocket;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Collectors;
import org.junit.jupiter.api.Test;

/** Tests shutdowns, and faults of the runtime, of callbacks and of connections. */
class FaultTest extends ServerTest {
    @Test
    void closeLeavesAGrantValidUntilItsRelease() throws Exception {
        Grant grant = client.lock("close/grant");
        client.close();
        assertTrue(rival.tryLock("close/grant").isEmpty() && grant.isValid());
        assertTrue(grant.release());
        assertTrue(rival.tryLock("close/grant").isPresent());
    }

    @Test
    void closeStopsALeaderBeforeItFreesTheLock() throws Exception {
        CountDownLatch leading = new CountDownLatch(1);
        CompletableFuture<Boolean> heldWhileStopping = new CompletableFuture<>();
        Election election = client.campaign("close/leader", term -> {
            leading.countDown();
            assertThrows(InterruptedException.class, () -> Thread.sleep(Long.MAX_VALUE));
            heldWhileStopping.complete(rival.tryLock("close/leader").isEmpty() && term.isValid());
        });
        leading.await();
        client.close();
        election.await();
        assertTrue(heldWhileStopping.get() && rival.tryLock("close/leader").isPresent());
    }

    @Test
    void electionOutlastsFaultsOfItsCallbacks() throws Exception {
        AtomicInteger tokens = new AtomicInteger();
        ClientBuilder builder = builder("faulty").token(() -> switch (tokens.incrementAndGet()) {
            case 1 -> throw new IllegalStateException("no token yet");
            case 2 -> throw new OutOfMemoryError();
            default -> "";
        });
        Semaphore terms = new Semaphore(0);
        try (MortiseClient faulty = builder.build()) {
            faulty.campaign("faults", term -> {
                terms.release();
                throw new OutOfMemoryError();
            });
            terms.acquire(2);
        }
    }

    @Test
    void clientOutlastsAFullHeap() throws Exception {
        String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
        Process process = new ProcessBuilder(java, "-Xmx16m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp",
                System.getProperty("java.class.path"), FullHeap.class.getName(), System.getenv("TEST_ENDPOINT"))
                .redirectErrorStream(true)
                .start();
        try {
            String output = new String(process.getInputStream().readAllBytes(), UTF_8);
            assertTrue(output.contains("released true"), output);
            output.lines().filter(line -> line.startsWith("released")).forEach(l -> System.out.println("figure: " + l));
        } finally {
            process.destroyForcibly();
        }
    }

    private static Set<Thread> selectorsExcept(Set<Thread> others) {
        return Thread.getAllStackTraces().keySet().stream()
                .filter(thread -> thread.getName().endsWith("-SelectorManager") && !others.contains(thread))
                .collect(Collectors.toSet());
    }

    /** An interrupt stops the JDK's HTTP client in the same way as an OutOfMemoryError. */
    @Test
    void stoppedHttpClientIsReplacedEvenIfItNeverWorked() throws Exception {
        Set<Thread> others = selectorsExcept(Set.of());
        try (DevCluster cluster = DevCluster.start();
                MortiseClient own = cluster.builder().requestTimeout(MINUTE.multipliedBy(2)).build()) {
            cluster.pause();
            CompletableFuture<LockInfo> info = own.describeAsync("job", Tier.STRICT);
            eventually(() -> !selectorsExcept(others).isEmpty());
            for (Thread selector : selectorsExcept(others)) {
                selector.interrupt();
                selector.join();
            }
            cluster.resume();
            assertEquals(List.of(), info.get().holders());
        }
    }

    @Test
    void connectionErrorsNameTheAddressAndTheCause() throws Exception {
        String refusing;
        try (ServerSocket socket = new ServerSocket(0)) {
            refusing = "http://127.0.0.1:" + socket.getLocalPort();
        }
        assertErrorHas(refusing, "refused");
        assertErrorHas("http://missing.test:7421", "unknown host");
    }

    private static void assertErrorHas(String endpoint, String cause) throws Exception {
        String[] message = {""};
        try (MortiseClient lost = builder("lost").endpoints(endpoint).requestTimeout(Duration.ofSeconds(1)).build()) {
            eventually(() -> {
                message[0] = assertThrows(UnavailableException.class, () -> lost.tryLock("job")).getMessage();
                assertTrue(message[0].contains(endpoint), message[0]);
                return !message[0].contains("timed out"); // as on a starved machine
            });
        }
        assertTrue(message[0].contains(cause), message[0]);
    }
}
