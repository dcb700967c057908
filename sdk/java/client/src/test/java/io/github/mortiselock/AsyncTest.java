package io.github.mortiselock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Supplier;
import java.util.logging.Logger;
import kotlinx.coroutines.BuildersKt;
import kotlinx.coroutines.CoroutineScopeKt;
import kotlinx.coroutines.ExecutorsKt;
import kotlinx.coroutines.TimeoutKt;
import kotlinx.coroutines.future.FutureKt;
import org.junit.jupiter.api.Test;

class AsyncTest extends ServerTest {
    private static Throwable failure(CompletableFuture<?> future) {
        return assertThrows(ExecutionException.class, future::get).getCause();
    }

    @Test
    void scopedCallReleasesAfterEveryOutcome() throws Exception {
        assertEquals("done", client.withLockAsync("scope", grant -> CompletableFuture.completedFuture("done")).get());
        assertInstanceOf(ArithmeticException.class, failure(client.withLockAsync("scope", grant -> {
            throw new ArithmeticException();
        })));
        assertInstanceOf(ArithmeticException.class, failure(
                client.withLockAsync("scope", grant -> CompletableFuture.failedFuture(new ArithmeticException()))));
        assertInstanceOf(LockLostException.class, failure(client.withLockAsync("scope", grant -> {
            lose(grant);
            return CompletableFuture.completedFuture("done");
        })));
        awaitState("scope", 0, 0);
    }

    @Test
    void cancelledScopedCallLeavesTheQueueButNotItsRunningWork() throws Exception {
        CountDownLatch started = new CountDownLatch(1);
        CompletableFuture<Void> work = new CompletableFuture<>();
        CompletableFuture<Void> running = client.withLockAsync("scope/cancel", grant -> {
            started.countDown();
            return work;
        });
        started.await();
        CompletableFuture<Void> waiting = client.withLockAsync("scope/cancel", grant -> new CompletableFuture<>());
        awaitState("scope/cancel", 1, 1);
        assertTrue(running.cancel(true) && waiting.cancel(true));
        awaitState("scope/cancel", 1, 0);
        assertTrue(!work.isDone() && rival.tryLock("scope/cancel").isEmpty());
        work.complete(null);
        awaitState("scope/cancel", 0, 0);
    }

    /**
     * Runs Kotlin's {@code withTimeoutOrNull { call().await() }} for a busy lock. The coroutine's dispatcher is blocked
     * until the call has completed and the time is up, so the coroutine never sees the result.
     */
    private void timeOutInKotlin(String name, Supplier<CompletableFuture<?>> call) throws Exception {
        Grant busy = rival.lock(name);
        ExecutorService thread = Executors.newSingleThreadExecutor();
        try {
            assertNull(BuildersKt.runBlocking(ExecutorsKt.from(thread), (outer, done) ->
                    TimeoutKt.<Object>withTimeoutOrNull(1000, (scope, resume) -> {
                        CompletableFuture<Object> future = cast(call.get());
                        Object suspended;
                        try {
                            suspended = FutureKt.await(future, resume); // throws if a stall has used up the time
                        } finally {
                            busy.release();
                        }
                        while (!future.isDone() || CoroutineScopeKt.isActive(scope)) {
                            LockSupport.parkNanos(1_000_000);
                        }
                        return suspended;
                    }, done)));
        } finally {
            thread.shutdown();
        }
    }

    @SuppressWarnings("unchecked")
    private static CompletableFuture<Object> cast(CompletableFuture<?> future) {
        return (CompletableFuture<Object>) future;
    }

    @Test
    void scopedCallSurvivesKotlinsTimeout() throws Exception {
        timeOutInKotlin("kotlin/scope", () -> client.withLockAsync("kotlin/scope", CompletableFuture::completedFuture));
        awaitState("kotlin/scope", 0, 0);
    }

    @Test
    void closingTheFutureFreesAGrantThatKotlinsTimeoutHasDropped() throws Exception {
        AtomicReference<PendingGrant> pending = new AtomicReference<>();
        timeOutInKotlin("kotlin/use", () -> {
            pending.set(client.lockAsync("kotlin/use"));
            return pending.get();
        });
        pending.get().close();
        assertTrue(pending.get().isCancelled() || !pending.get().join().isValid());
        awaitState("kotlin/use", 0, 0);
    }

    @Test
    void closingTheFutureWithdrawsAWaitOrReportsALoss() throws Exception {
        PendingGrant holder = client.lockAsync("pending");
        Grant grant = holder.get();
        try (PendingGrant waiter = client.lockAsync("pending")) {
            awaitState("pending", 1, 1);
        }
        awaitState("pending", 1, 0);
        lose(grant);
        assertThrows(LockLostException.class, holder::close);
        try (PendingGrant released = client.lockAsync("pending")) {
            released.get().release();
        }
    }

    @Test
    void blockingScopeKeepsTheLockOfAStageThatItReturns() throws Exception {
        CompletableFuture<Void> work = client.withLock("scope/stage", grant -> new CompletableFuture<>());
        assertTrue(rival.tryLock("scope/stage").isEmpty());
        work.complete(null);
        awaitState("scope/stage", 0, 0);
    }

    @Test
    void blockingScopeReleasesAfterAStageThatIsNotConvertible() throws Exception {
        CompletableFuture<Void> work = new CompletableFuture<>() {
            @Override
            public CompletableFuture<Void> toCompletableFuture() {
                throw new UnsupportedOperationException();
            }
        };
        client.withLock("scope/foreign", grant -> work);
        assertTrue(rival.tryLock("scope/foreign").isEmpty());
        work.complete(null);
        awaitState("scope/foreign", 0, 0);
    }

    @Test
    void droppedGrantIsReportedAndStaysHeldEvenAfterALateCancel() throws Exception {
        CountDownLatch reported = new CountDownLatch(1);
        Logger logger = Logger.getLogger("io.github.mortiselock");
        logger.setFilter(record -> {
            if (record.getMessage().contains("grant of dropped")) {
                reported.countDown();
            }
            return true;
        });
        try {
            CompletableFuture<Grant> future = client.lockAsync("dropped");
            future.get();
            future.cancel(true);
            future = null; // lets the collector find the grant
            do {
                System.gc();
            } while (!reported.await(200, TimeUnit.MILLISECONDS));
        } finally {
            logger.setFilter(null);
        }
        assertEquals(1, rival.describe("dropped").holders().size());
        assertTrue(rival.tryLock("dropped").isEmpty());
    }
}
