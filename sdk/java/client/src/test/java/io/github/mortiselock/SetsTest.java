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
import java.util.concurrent.atomic.AtomicIntegerArray;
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
    void turnLosesWholeCharactersOfALongName() throws Exception {
        String name = "long/" + "🔒".repeat(126);
        assertEquals("a#pool-7e18f737311b2dc3-turn", Pool.of(List.of("b", "a", "b"), 1).turn());
        assertTrue(Pool.of(List.of(name), 1).turn().matches("long/(🔒){120}#pool-[0-9a-f]{16}-turn"));
        try (Grant grant = client.lockAny(List.of(name))) {
            assertEquals(name, grant.name());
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
    void lockSomeChecksItsCountAndTakesAllOrNone() throws Exception {
        List<String> names = names("some", 3);
        for (int count : List.of(-1, 0, 4)) {
            Exception error = assertThrows(IllegalArgumentException.class, () -> client.lockSome(names, count));
            assertEquals("count must be 1 to the 3 distinct names (is " + count + ")", error.getMessage());
        }
        try (Grants grants = client.tryLockSome(names, 2).orElseThrow()) {
            assertTrue(rival.tryLockSome(names, 2).isEmpty());
            List<String> held = grants.all().stream().map(Grant::name).toList();
            eventually(() -> inUse("some/").equals(held));
        }
    }

    @Test
    void lockAllWithAShortWaitTriesTheFirstNameAlone() throws Exception {
        List<String> names = names("short", 3);
        rival.lock(names.getFirst());
        List<String> tried = new ArrayList<>();
        try (MortiseClient observed = builder("observed").hook(info -> {
            tried.add(info.name());
            return Hook.Trace.NONE;
        }).build()) {
            for (Duration timeout : List.of(Duration.ZERO, Duration.ofNanos(1), Duration.ofSeconds(1))) {
                assertThrows(MortiseException.class, () -> observed.lockAll(names, EXCLUSIVE.withTimeout(timeout)));
            }
        }
        assertEquals(Set.of(names.getFirst()), Set.copyOf(tried));
    }

    @Test
    void lostNameReturnsToItsPool() throws Exception {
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
            assertThrows(InvalidRequestException.class, () -> client.lockSome(names, 2));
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
            assertEquals(failing.take().token(), failing.take().token());
            assertTrue(other.isValid() && steady.isEmpty());
        }
        assertEquals(List.of(), inUse("failing/"));
    }

    @Test
    void workThatReturnsReleasesItsPartitionAndRunsAgain() throws Exception {
        BlockingQueue<Grant> terms = new LinkedBlockingQueue<>();
        try (Share share = client.share("returning", 1, (partition, grant) -> terms.add(grant))) {
            assertTrue(terms.take().token() < terms.take().token());
        }
    }

    @Test
    void shareEndsWithTheLastFailureEvenIfItLooksLikeAStop() throws Exception {
        Exception failure = new InterruptedException("not from the share");
        Share share = client.share("broken", 1, (partition, grant) -> {
            Thread.currentThread().interrupt();
            throw failure;
        });
        MortiseException error = assertThrows(MortiseException.class, share::await);
        assertEquals("WORK_FAILED", error.reason());
        assertEquals(failure, error.getCause());
        assertEquals(List.of(), inUse("broken/"));
    }

    @Test
    void workerLeavesAfterFailuresAtDifferentTimes() throws Exception {
        AtomicIntegerArray runs = new AtomicIntegerArray(2);
        CountDownLatch slow = new CountDownLatch(1);
        Share share = client.share("slow", 2, (partition, grant) -> {
            int run = runs.incrementAndGet(partition);
            if (partition == 0 && run == 4) { // work that is running still counts as failing
                slow.countDown();
                Thread.sleep(MINUTE);
            } else if (partition == 1 && run == 3) {
                slow.await();
            }
            throw new IllegalStateException("the work has failed");
        });
        assertEquals("WORK_FAILED", assertThrows(MortiseException.class, share::await).reason());
        assertEquals(List.of(4, 3), List.of(runs.get(0), runs.get(1)));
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
        CompletableFuture<Boolean> validAfterGrace = new CompletableFuture<>();
        Share leaving = client.share("stuck", 2, (partition, grant) -> {
            running.countDown();
            if (partition == 0) {
                assertThrows(InterruptedException.class, () -> Thread.sleep(MINUTE));
                assertThrows(InterruptedException.class, () -> Thread.sleep(MINUTE)); // after the grace period
                validAfterGrace.complete(grant.isValid());
                unstuck.acquireUninterruptibly();
                return;
            }
            Thread.sleep(MINUTE);
        });
        running.await();
        leaving.close();
        eventually(() -> inUse("stuck/").equals(List.of("stuck/0")));
        assertFalse(rival.tryLock("stuck/0").isPresent());
        assertTrue(validAfterGrace.get());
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
