package io.github.mortiselock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class ClientTest extends ServerTest {
    @Test
    void exclusiveLockExcludesAndItsTokensIncrease() throws Exception {
        String name = "clé/\"🔒\" a+b&c";
        long first;
        try (Grant grant = client.lock(name, EXCLUSIVE.withValue("10.0.0.7"))) {
            first = grant.token();
            assertTrue(client.tryLock(name).isEmpty());
            LockOptions brief = EXCLUSIVE.withTimeout(Duration.ZERO);
            LockHeldException held = assertThrows(LockHeldException.class, () -> rival.lock(name, brief));
            assertEquals(List.of("client", "10.0.0.7"), List.of(held.holder(), held.value()));
            assertEquals(first, rival.describe(name).holders().get(0).token());
        }
        Grant next = rival.lockAsync(name).get();
        assertTrue(next.token() > first && next.release());
        assertFalse(next.isValid() || next.release());
        assertThrows(InvalidRequestException.class, () -> client.lock(""));
    }

    @Test
    void oversizedCallFailsAlone() throws Exception {
        for (int length : List.of(1_500_000, 3_000_000)) {
            assertThrows(InvalidRequestException.class, () -> client.lock("x".repeat(length)));
        }
        assertTrue(client.lock("oversized").release());
    }

    @Test
    void sharedAndCountedLocks() throws Exception {
        client.lock("modes/rw", LockOptions.shared());
        rival.lock("modes/rw", LockOptions.shared());
        assertTrue(rival.tryLock("modes/rw").isEmpty());
        client.lock("modes/pool", LockOptions.counted(2, 3));
        assertTrue(rival.tryLock("modes/pool", LockOptions.counted(2, 3)).isEmpty());
        assertTrue(rival.tryLock("modes/pool", LockOptions.counted(1, 3)).isPresent());
        List<String> names = rival.list("modes/", 9).stream().map(ListedLock::name).toList();
        assertEquals(List.of("modes/pool", "modes/rw"), names);
        assertEquals(1, rival.list("modes/", 1).size());
    }

    @Test
    void fastLockIsExtendedAndHandedOver() throws Exception {
        Grant grant = client.lock("fast", LockOptions.fast(Duration.ofSeconds(15)));
        CompletableFuture<Grant> next = rival.lockAsync("fast", LockOptions.fast(MINUTE));
        Duration[] last = {grant.remaining()};
        eventually(() -> last[0].compareTo(last[0] = grant.remaining()) < 0);
        assertFalse(next.isDone());
        grant.close();
        assertEquals(Tier.FAST, next.get().tier());
        rival.close();
        assertTrue(client.describe("fast", Tier.FAST).holders().isEmpty());
    }

    @Test
    void minimumHoldOutlastsTheRelease() throws Exception {
        client.lock("cron", EXCLUSIVE.withMinHold(Duration.ofHours(1))).close();
        assertTrue(rival.tryLock("cron").isEmpty());
    }

    @Test
    void lossReachesListenersAndClose() throws Exception {
        Grant grant = client.lock("max", EXCLUSIVE.withMaxHold(Duration.ofMillis(50)));
        CompletableFuture<LockLostException> lost = new CompletableFuture<>();
        grant.onLost(lost::complete);
        assertEquals(LossReason.MAX_HOLD, lost.get().lossReason());
        assertThrows(LockLostException.class, grant::close);

        Grant forced = rival.lock("max");
        HttpRequest force = HttpRequest.newBuilder()
                .uri(URI.create(System.getenv("TEST_ENDPOINT") + "/v1/LockService/ForceRelease"))
                .POST(HttpRequest.BodyPublishers.ofString("{\"name\":\"max\",\"reason\":\"test\"}"))
                .build();
        assertEquals(200, HttpClient.newHttpClient().send(force, HttpResponse.BodyHandlers.discarding()).statusCode());
        assertEquals(LossReason.FORCED, assertThrows(LockLostException.class, forced::close).lossReason());
    }

    @Test
    void endingAFutureOrADependentStageWithdrawsTheAcquire() throws Exception {
        rival.lock("async");
        CompletableFuture<Grant> cancelled = client.lockAsync("async");
        CompletableFuture<Void> dependent = client.lockAsync("async").thenApply(g -> g).thenAccept(Grant::close);
        CompletableFuture<Grant> closed = client.lockAsync("async");
        awaitState("async", 1, 3);
        assertTrue(cancelled.cancel(false) && cancelled.isCancelled());
        dependent.orTimeout(1, TimeUnit.MILLISECONDS);
        awaitState("async", 1, 1);
        client.close();
        assertInstanceOf(MortiseException.class, assertThrows(ExecutionException.class, closed::get).getCause());
        awaitState("async", 1, 0);
        assertEquals("CLIENT_CLOSED", assertThrows(MortiseException.class, () -> client.lock("async")).reason());
    }

    /** The session outlives the storm, so no expiry can hide a hold or wait that was left behind. */
    @Test
    void randomInterruptsLeaveNothingHeldOrStuck() throws Exception {
        Grant anchor = client.lock("anchor");
        AtomicInteger interrupts = new AtomicInteger();
        AtomicInteger grants = new AtomicInteger();
        BlockingQueue<Throwable> failures = new LinkedBlockingQueue<>();
        List<Thread> threads = new ArrayList<>();
        for (int i = 0; i < 8; i++) {
            String name = "storm/" + i % 6; // some threads have to queue
            Thread thread = new Thread(() -> {
                while (interrupts.get() < 10_000) {
                    try (Grant grant = client.lock(name)) {
                        grants.incrementAndGet();
                    } catch (InterruptedException e) {
                        interrupts.incrementAndGet();
                    }
                }
            });
            thread.setUncaughtExceptionHandler((t, e) -> failures.add(e));
            thread.start();
            threads.add(thread);
        }
        Random random = new Random(1);
        while (threads.stream().anyMatch(Thread::isAlive)) {
            // The interrupts slow down until enough acquires reach their grant.
            LockSupport.parkNanos(random.nextInt(grants.get() < interrupts.get() / 10 ? 10_000_000 : 1_000_000));
            threads.get(random.nextInt(threads.size())).interrupt();
        }
        assertEquals(List.of(), List.copyOf(failures));
        eventually(() -> rival.list("storm/", 10).isEmpty());
        assertTrue(anchor.isValid() && grants.get() > 0);
        System.out.println("figure: " + interrupts + " interrupted acquires, " + grants + " grants");
    }

    @Test
    void blockedCommonPoolDoesNotDelayResponses() throws Exception {
        Semaphore gate = new Semaphore(0);
        int workers = ForkJoinPool.getCommonPoolParallelism();
        for (int i = 0; i < workers; i++) {
            ForkJoinPool.commonPool().execute(gate::acquireUninterruptibly);
        }
        try {
            eventually(() -> gate.getQueueLength() == workers);
            assertTrue(client.lock("pool").release());
        } finally {
            gate.release(workers);
        }
    }

    @Test
    void electionHandsOverAfterResignationLossAndClose() throws Exception {
        BlockingQueue<Grant> terms = new LinkedBlockingQueue<>();
        Election.Leader leader = term -> {
            terms.add(term);
            Thread.sleep(Long.MAX_VALUE);
        };
        LockInfo vacant = rival.describe("leader");
        Election first = client.campaign("leader", EXCLUSIVE.withValue("first"), leader);
        assertEquals("first", rival.awaitChange(vacant).holders().get(0).value());
        Election second = rival.campaign("leader", leader);
        terms.take();
        awaitState("leader", 1, 1);
        first.resign();
        Grant term = terms.take();
        assertTrue(second.isLeader() && !first.isLeader());
        awaitState("leader", 1, 1);
        lose(term);
        assertTrue(terms.take().token() > term.token() && first.isLeader());
        awaitState("leader", 1, 1);
        second.close();
        first.close();
        first.await();
        awaitState("leader", 0, 0);
        assertThrows(InvalidRequestException.class, client.campaign("", leader)::await);
    }

    private static ClientBuilder secure() {
        return builder("secure")
                .endpoints(System.getenv("TEST_TLS_ENDPOINT"))
                .caFile(Path.of(System.getenv("MORTISE_CA_FILE")));
    }

    @Test
    void clientCertificateInEitherKeyFormat() throws Exception {
        for (String key : List.of("MORTISE_KEY_FILE", "TEST_SEC1_KEY_FILE")) {
            Path cert = Path.of(System.getenv("MORTISE_CERT_FILE"));
            try (MortiseClient secure = secure().certificate(cert, Path.of(System.getenv(key))).build()) {
                assertTrue(secure.lock("tls").release());
            }
        }
    }

    @Test
    void tokenFileIsReadForEveryConnection(@TempDir Path dir) throws Exception {
        Path file = Files.writeString(dir.resolve("token"), "wrong");
        try (MortiseClient secure = secure().tokenFile(file).build()) {
            assertThrows(DeniedException.class, () -> secure.lock("java/token"));
            Files.writeString(file, System.getenv("TEST_TOKEN") + "\n");
            assertTrue(secure.lock("java/token").release());
            assertEquals("ACCESS_DENIED", assertThrows(DeniedException.class, () -> secure.lock("other")).reason());
        }
    }

    /** The certificate is valid for the address of the name, which must not suffice on a route by address either. */
    @Test
    void certificateMustMatchTheHostName() {
        String endpoint = System.getenv("TEST_TLS_ENDPOINT").replace("127.0.0.1", "impostor.test");
        try (MortiseClient secure = secure().endpoints(endpoint).requestTimeout(Duration.ofSeconds(3)).build()) {
            String message;
            do { // a timeout on a starved machine says nothing about the certificate
                message = assertThrows(UnavailableException.class, () -> secure.describe("tls")).getMessage();
            } while (!message.contains("matching impostor.test"));
        }
    }
}
