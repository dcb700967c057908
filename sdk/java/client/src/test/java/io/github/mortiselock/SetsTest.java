package io.github.mortiselock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.management.ManagementFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

/** Tests what the shared scenarios of sets cannot reach. */
class SetsTest extends ServerTest {
    private static List<String> names(String prefix, int count) {
        return IntStream.range(0, count).mapToObj(i -> "%s/%06d".formatted(prefix, i)).toList();
    }

    private List<String> inUse(String prefix) throws InterruptedException {
        return rival.list(prefix, Integer.MAX_VALUE).stream().map(ListedLock::name).toList();
    }

    @Test
    void lockAllTakesSeveralBatchesWithoutAThreadPerName() throws Exception {
        List<String> names = names("batches", 10_000);
        var threads = ManagementFactory.getThreadMXBean();
        int before = threads.getThreadCount();
        threads.resetPeakThreadCount();
        try (Grants grants = client.lockAll(names)) {
            assertEquals(names, grants.all().stream().map(Grant::name).toList());
            assertEquals(names, inUse("batches/"));
        }
        assertTrue(threads.getPeakThreadCount() < before + 500, threads.getPeakThreadCount() + " threads");
        assertEquals(List.of(), inUse("batches/"));
    }

    @Test
    void poolNameLosesWholeCharactersOfALongName() throws Exception {
        String name = "long/" + "🔒".repeat(126);
        assertEquals("a#pool-7e18f737311b2dc3", Pool.of(List.of("b", "a", "b")).semaphore());
        assertTrue(Pool.of(List.of(name)).semaphore().matches("long/(🔒){120}#pool-[0-9a-f]{16}"));
        try (Grant grant = client.lockAny(List.of(name))) {
            awaitState(Pool.of(List.of(grant.name())).roster(), 1, 0);
        }
    }

    @Test
    void lockAnyServesManyJobsAndLeavesNothing() throws Exception {
        Set<String> running = ConcurrentHashMap.newKeySet();
        List<Future<Boolean>> jobs = new ArrayList<>();
        try (var executor = Executors.newVirtualThreadPerTaskExecutor()) {
            for (int i = 0; i < 80; i++) {
                jobs.add(executor.submit(() -> {
                    try (Grant grant = client.lockAny(names("jobs", 20))) {
                        boolean alone = running.add(grant.name());
                        Thread.sleep(20);
                        running.remove(grant.name());
                        return alone;
                    }
                }));
            }
        }
        for (Future<Boolean> job : jobs) {
            assertTrue(job.get());
        }
        eventually(() -> inUse("jobs/").isEmpty());
    }

    @Test
    void guessDoesNotJoinAReadThatFailedToStart() {
        String unpaired = String.valueOf(Character.MIN_HIGH_SURROGATE);
        for (int i = 0; i < 2; i++) {
            assertThrows(IllegalArgumentException.class, () -> client.guesses.read(client, unpaired, MINUTE.toNanos()));
        }
    }

    @Test
    void lossOfANameReturnsItsPermit() throws Exception {
        List<String> names = names("lost", 1);
        Grant grant = client.tryLockAny(names).orElseThrow();
        assertTrue(rival.tryLockAny(names).isEmpty());
        lose(grant);
        assertTrue(rival.tryLockAny(names, EXCLUSIVE.withTimeout(MINUTE)).isPresent());
    }

    @Test
    void lockAnyTreatsTheNameOfAnEnclosingScopeAsBusy() throws Exception {
        List<String> names = names("nested", 2);
        Grant other = rival.lock(names.get(1));
        client.withLock(names.get(0), outer -> {
            LockOptions briefly = EXCLUSIVE.withTimeout(Duration.ofSeconds(3));
            String message = assertThrows(LockHeldException.class, () -> client.lockAny(names, briefly)).getMessage();
            assertTrue(message.startsWith("none of the 2 names is free"), message);
            other.release();
            assertEquals(other.name(), client.lockAny(names).name());
            assertThrows(InvalidRequestException.class, () -> client.lockAny(List.of(outer.name())));
            return null;
        });
    }

    @Test
    void failedWorkRunsAgainAndStopsNoOtherPartition() throws Exception {
        BlockingQueue<Grant> failing = new LinkedBlockingQueue<>();
        BlockingQueue<Grant> steady = new LinkedBlockingQueue<>();
        try (Share share = client.share("failing", 2, (partition, grant) -> {
            (partition == 0 ? failing : steady).add(grant);
            if (partition == 0) {
                throw new IllegalStateException("the work has failed");
            }
            Thread.sleep(MINUTE);
        })) {
            Grant other = steady.take();
            assertTrue(failing.take().token() < failing.take().token());
            assertTrue(other.isValid() && steady.isEmpty());
        }
        assertEquals(List.of(), inUse("failing/"));
    }

    @Test
    void workCanCloseItsShareWithoutWaitingForItself() throws Exception {
        CompletableFuture<Share> share = new CompletableFuture<>();
        CompletableFuture<Duration> took = new CompletableFuture<>();
        share.complete(client.share("self", 1, (partition, grant) -> {
            long start = System.nanoTime();
            share.join().close();
            Thread.interrupted();
            share.join().close();
            took.complete(Duration.ofNanos(System.nanoTime() - start));
        }));
        share.join().await();
        assertTrue(took.get().compareTo(Election.STEP_DOWN_GRACE) < 0, took.get().toString());
    }

    @Test
    void stuckWorkKeepsOnlyItsOwnPartition() throws Exception {
        CountDownLatch running = new CountDownLatch(2);
        Semaphore unstuck = new Semaphore(0);
        Share leaving = client.share("stuck", 2, (partition, grant) -> {
            running.countDown();
            if (partition == 0) {
                unstuck.acquireUninterruptibly();
            }
            Thread.sleep(MINUTE);
        });
        running.await();
        leaving.close();
        eventually(() -> inUse("stuck/").equals(List.of("stuck/0")));
        assertFalse(rival.tryLock("stuck/0").isPresent());
        unstuck.release();
        leaving.await();
        assertEquals(List.of(), inUse("stuck/"));
    }

    @Test
    void reservationHasTheValueOfItsCall() throws Exception {
        client.reserve("frozen/explained", MINUTE, EXCLUSIVE.withValue("incident 7"));
        client.reserve("frozen/plain", MINUTE);
        assertEquals("incident 7", rival.describe("frozen/explained").reservation().orElseThrow().value());
        assertEquals("", rival.describe("frozen/plain").reservation().orElseThrow().value());
    }
}
