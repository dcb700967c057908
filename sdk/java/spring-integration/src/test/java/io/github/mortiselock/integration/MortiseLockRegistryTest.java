package io.github.mortiselock.integration;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.Grant;
import io.github.mortiselock.LockLostException;
import io.github.mortiselock.MortiseClient;
import java.time.Duration;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.springframework.integration.leader.Context;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;

@Timeout(120)
@EnabledIfEnvironmentVariable(named = "TEST_ENDPOINT", matches = ".+", disabledReason = "needs ops/test/adapters")
class MortiseLockRegistryTest {
    private final MortiseClient client = MortiseClient.builder()
            .endpoints(System.getenv("TEST_ENDPOINT"))
            .ttl(Duration.ofMinutes(1))
            .requestTimeout(Duration.ofMinutes(1))
            .build();
    private final MortiseLockRegistry registry = new MortiseLockRegistry(client);

    @AfterEach
    void close() {
        client.close();
    }

    @Test
    void isReentrantForItsOwnerOnly() throws Exception {
        MortiseLock lock = registry.obtain("reentrant");
        lock.lock();
        long token = lock.grant().token();
        assertTrue(registry.obtain("reentrant").tryLock());
        assertEquals(token, registry.executeLocked("reentrant", () -> lock.grant().token()));
        lock.unlock();
        CompletableFuture.runAsync(() -> {
                    assertFalse(lock.tryLock());
                    assertThrows(IllegalMonitorStateException.class, lock::unlock);
                })
                .get();
        lock.unlock();
        assertTrue(client.describe("spring/reentrant").holders().isEmpty());
        assertTrue(registry.holds.isEmpty());
    }

    @Test
    void onlyInterruptibleCallsThrowOnAnInterrupt() {
        MortiseLock lock = registry.obtain("interrupted");
        Thread.currentThread().interrupt();
        lock.lock();
        lock.unlock();
        assertThrows(InterruptedException.class, () -> lock.tryLock(1, TimeUnit.SECONDS));
    }

    @Test
    void reportsALossAndCanBeAcquiredAgain() throws Exception {
        MortiseLock lock = registry.obtain("lost");
        lock.lockInterruptibly();
        lose(lock.grant());
        assertThrows(LockLostException.class, lock::lock);
        assertThrows(LockLostException.class, lock::unlock);
        assertTrue(lock.tryLock(1, TimeUnit.MINUTES));
        lock.unlock();
    }

    @Test
    void leaderInitiatorStepsDownAfterALoss() throws Exception {
        BlockingQueue<Object> events = new LinkedBlockingQueue<>();
        LockRegistryLeaderInitiator initiator = new LockRegistryLeaderInitiator(registry, new DefaultCandidate() {
            @Override
            public void onGranted(Context context) {
                events.add(registry.obtain(getRole()).grant());
            }

            @Override
            public void onRevoked(Context context) {
                events.add("revoked");
            }
        });
        initiator.start();
        Grant first = (Grant) events.take();
        lose(first);
        assertEquals("revoked", events.take());
        assertTrue(((Grant) events.take()).token() > first.token());
        initiator.stop();
    }

    private static void lose(Grant grant) throws InterruptedException {
        try {
            grant.resetMaxHold(Duration.ofNanos(1));
        } catch (LockLostException e) {
            return;
        }
        grant.awaitEnd(Duration.ofMinutes(1));
    }
}
