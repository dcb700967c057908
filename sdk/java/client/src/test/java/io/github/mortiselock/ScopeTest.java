package io.github.mortiselock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;

/** Tests scopes, nested acquires and lockAll. */
class ScopeTest extends ServerTest {
    private static final LockOptions LOST_AT_ONCE = EXCLUSIVE.withMaxHold(Duration.ofNanos(1));

    private static Throwable failure(Future<?> future) {
        return assertThrows(ExecutionException.class, () -> future.get(1, TimeUnit.MINUTES)).getCause();
    }

    @Test
    void asynchronousWorkDoesNotStartWithALostGrant() {
        assertInstanceOf(LockLostException.class, failure(client.withLockAsync("lost", LOST_AT_ONCE, g -> fail())));
    }

    @Test
    void asynchronousWorkCannotWaitForItself() {
        Throwable error = failure(client.withLockAsync("nest/async", grant -> client.lockAsync("nest/async")));
        assertTrue(assertInstanceOf(InvalidRequestException.class, error).getMessage().contains("not reentrant"));
    }

    @Test
    void leaderCannotWaitForItself() throws Exception {
        CompletableFuture<Future<Grant>> nested = new CompletableFuture<>();
        client.campaign("nest/leader", term -> nested.complete(client.lockAsync("nest/leader")));
        assertInstanceOf(InvalidRequestException.class, failure(nested.get()));
    }

    @Test
    void leaderThatSwallowsItsInterruptStops() throws Exception {
        CountDownLatch started = new CountDownLatch(3);
        CountDownLatch stopped = new CountDownLatch(3);
        Election.Leader sleeps = term -> {
            if (started.getCount() == 0) {
                return; // a later term
            }
            started.countDown();
            assertThrows(InterruptedException.class, () -> Thread.sleep(Long.MAX_VALUE));
            assertThrows(InterruptedException.class, () -> Thread.sleep(Long.MAX_VALUE));
            stopped.countDown();
        };
        Election resigning = client.campaign("swallow/resign", sleeps);
        Election losing = client.campaign("swallow/loss", sleeps);
        Election checking = client.campaign("swallow/check", term -> {
            started.countDown();
            while (term.isValid()) {
                Thread.interrupted();
                LockSupport.parkNanos(10_000_000);
            }
            stopped.countDown();
        });
        started.await();
        resigning.resign();
        lose(losing.term().orElseThrow());
        checking.resign();
        assertTrue(stopped.await(1, TimeUnit.MINUTES), () -> stopped.getCount() + " leaders are still running");
    }

    @Test
    void threadThatWaitsForItsOwnGrantIsWarned() throws Exception {
        CountDownLatch warned = new CountDownLatch(1);
        Logger logger = Logger.getLogger("io.github.mortiselock");
        logger.setFilter(record -> {
            if (record.getMessage().contains("not reentrant")) {
                warned.countDown();
            }
            return true;
        });
        try (Grant first = client.lock("nest/bare")) {
            Future<Grant> second = client.lockAsync("nest/bare");
            assertTrue(warned.await(1, TimeUnit.MINUTES));
            first.release();
            assertTrue(second.get().isValid());
        } finally {
            logger.setFilter(null);
        }
    }

    @Test
    void withLockReleasesAfterEveryOutcome() throws Exception {
        assertEquals("with", client.withLock("with", Grant::name));
        assertThrows(IOException.class, () -> client.withLock("with", grant -> {
            throw new IOException();
        }));
        assertThrows(LockLostException.class, () -> client.withLock("with", LOST_AT_ONCE, grant -> fail()));
        assertThrows(LockLostException.class, () -> client.withLock("with", grant -> {
            lose(grant);
            return null;
        }));
        awaitState("with", 0, 0);
    }

    @Test
    void onlyAConflictingWaitOfTheSameThreadIsRejected() throws Exception {
        FutureTask<Boolean> other = new FutureTask<>(() -> client.lock("nest/rw").release());
        client.withLock("nest/rw", LockOptions.shared(), grant -> {
            assertThrows(InvalidRequestException.class, () -> client.lock("nest/rw"));
            assertTrue(client.tryLock("nest/rw").isEmpty());
            client.lock("nest/rw", LockOptions.shared()).close();
            new Thread(other).start();
            awaitState("nest/rw", 1, 1);
            return null;
        });
        assertTrue(other.get());
    }

    @Test
    void closeKeepsTheLocksOfRunningScopes() throws Exception {
        CompletableFuture<Grant> started = new CompletableFuture<>();
        CompletableFuture<Void> work = new CompletableFuture<>();
        Future<Void> running = client.withLockAsync("closing/async", grant -> {
            started.complete(grant);
            return work;
        });
        Grant async = started.get();
        assertThrows(LockLostException.class, () -> client.withLock("closing/blocking", grant -> {
            client.close();
            assertFalse(grant.isValid() || async.isValid());
            assertTrue(rival.tryLock(grant.name()).isEmpty() && rival.tryLock(async.name()).isEmpty());
            return work.complete(null);
        }));
        assertInstanceOf(LockLostException.class, failure(running));
        assertEquals(List.of(), rival.list("closing/", 2));
    }

    @Test
    void lockAllTakesEachNameOnceInTheOrderOfItsBytes() throws Exception {
        String first = "order/\uff21";
        String second = "order/🔒"; // precedes the other in UTF-16
        Grant busy = rival.lock(second);
        FutureTask<Grants> task = new FutureTask<>(() -> client.lockAll(List.of(second, first, second)));
        new Thread(task).start();
        awaitState(second, 1, 1);
        assertTrue(rival.tryLock(first).isEmpty());
        busy.release();
        Grants grants = task.get();
        grants.check();
        CompletableFuture<LockLostException> loss = new CompletableFuture<>();
        grants.onLost(loss::complete);
        lose(grants.get(first));
        assertEquals(LossReason.MAX_HOLD, loss.get().lossReason());
        assertTrue(!grants.isValid() && grants.get(second).isValid());
        assertThrows(LockLostException.class, grants::close);
        awaitState(second, 0, 0);
    }

    @Test
    void interruptedLockAllKeepsEveryLockDelay() throws Exception {
        Grants grants = client.lockAll(List.of("delay/a", "delay/b", "delay/c"), EXCLUSIVE.withLockDelay(MINUTE));
        lose(grants.get("delay/b"));
        assertEquals(LossReason.MAX_HOLD, assertThrows(LockLostException.class, grants::close).lossReason());
        assertTrue(rival.tryLock("delay/a").isEmpty() && rival.tryLock("delay/c").isEmpty());
    }

    @Test
    void lockAllThatFailsKeepsNoLock() throws Exception {
        List<String> names = List.of("all/a", "all/b");
        rival.lock("all/b");
        assertThrows(LockHeldException.class, () -> client.lockAll(names, EXCLUSIVE.withTimeout(Duration.ZERO)));
        assertThrows(MortiseException.class, () -> client.lockAll(names, EXCLUSIVE.withTimeout(Duration.ofMillis(99))));
        assertThrows(LockLostException.class, () -> client.lockAll(names, LOST_AT_ONCE));
        awaitState("all/a", 0, 0);
        awaitState("all/b", 1, 0);
    }
}
