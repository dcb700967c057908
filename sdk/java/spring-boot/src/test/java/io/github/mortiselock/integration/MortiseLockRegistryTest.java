package io.github.mortiselock.integration;

import static io.github.mortiselock.boot.Servers.eventually;
import static io.github.mortiselock.boot.Servers.lose;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.Grant;
import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.boot.Link;
import io.github.mortiselock.boot.Servers;
import java.io.IOException;
import java.time.Duration;
import java.util.ConcurrentModificationException;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import org.junit.jupiter.api.Test;
import org.springframework.dao.CannotAcquireLockException;
import org.springframework.integration.leader.Context;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;

class MortiseLockRegistryTest extends RegistryContract {
    @Override
    String url() {
        return Servers.ENDPOINT;
    }

    @Override
    MortiseLockRegistry instance(String url, Duration timeToLive) {
        MortiseClient client = url.equals(url()) ? servers.client() : servers.victim(url);
        return new MortiseLockRegistry(client, servers.prefix, timeToLive);
    }

    @Override
    MortiseLockRegistry instance(String url) {
        return instance(url, MortiseLockRegistry.DEFAULT_TIME_TO_LIVE);
    }

    @Override
    void expire(Lock lock) throws Exception {
        lose(((MortiseLock) lock).grant());
    }

    /** Most of this test is that it compiles with each version of Spring Integration. */
    @Test
    void executeLockedKeepsItsTypes() throws Exception {
        MortiseLockRegistry registry = instance(url());
        String name = registry.executeLocked("key", () -> registry.obtain("key").grant().name());
        String timed = registry.executeLocked("key", Duration.ofMinutes(1), () -> name);
        assertEquals(servers.prefix + "key", timed);
        registry.executeLocked("key", Duration.ofMinutes(1), () -> {});
        assertThrows(IOException.class, () -> registry.executeLocked("key", () -> {
            if (registry.holds.size() == 1) {
                throw new IOException();
            }
        }));
        assertTrue(registry.holds.isEmpty());
    }

    @Test
    void onlyInterruptibleCallsThrowOnAnInterrupt() {
        MortiseLock lock = instance(url()).obtain("key");
        Thread.currentThread().interrupt();
        lock.lock();
        lock.unlock();
        assertThrows(InterruptedException.class, () -> lock.tryLock(1, TimeUnit.SECONDS));
    }

    @Test
    void timeLimitBoundsAnAcquireAndAReentryInAnOutage() throws Exception {
        try (Link link = new Link(url());
                var client = MortiseClient.builder().endpoints(link.url()).requestTimeout(Duration.ofDays(1)).build()) {
            MortiseLockRegistry registry = new MortiseLockRegistry(client, servers.prefix, Duration.ofHours(1));
            registry.obtain("held").lock();
            link.cut();
            try {
                for (Lock lock : List.of(registry.obtain("held"), registry.obtain("free"))) {
                    assertThrows(CannotAcquireLockException.class, () -> lock.tryLock(100, TimeUnit.MILLISECONDS));
                }
            } finally {
                link.heal();
            }
            registry.obtain("held").unlock();
        }
    }

    @Test
    void lostLockCannotBeReentered() throws Exception {
        MortiseLock lock = instance(url()).obtain("key");
        lock.lockInterruptibly();
        expire(lock);
        assertThrows(CannotAcquireLockException.class, lock::lock);
        assertThrows(CannotAcquireLockException.class, lock::lockInterruptibly);
    }

    @Test
    void renewalRejectsADurationThatItCannotKeep() {
        MortiseLockRegistry registry = instance(url());
        registry.obtain("key").lock();
        registry.renewLock("key", MortiseLockRegistry.DEFAULT_TIME_TO_LIVE);
        assertThrows(IllegalArgumentException.class, () -> registry.renewLock("key", Duration.ofMinutes(10)));
    }

    @Test
    void longTimeToLiveRestartsOnlyWhileItRuns() throws Exception {
        MortiseLockRegistry registry = instance(url(), Duration.ofHours(2));
        MortiseLock lock = registry.obtain("key");
        lock.lock();
        lock.grant().setMinHoldAsync(Duration.ofMinutes(10)).join();
        registry.renewLock("key");
        expire(lock);
        eventually(() -> !registry.client.describe(servers.prefix + "key").delay().isZero());
        assertTrue(registry.client.describe(servers.prefix + "key").delay().toHours() > 0);

        lock.grant().setMinHoldAsync(Duration.ZERO).join();
        assertThrows(IllegalStateException.class, () -> registry.renewLock("key"));
        assertThrows(CannotAcquireLockException.class, lock::lock);
        assertThrows(ConcurrentModificationException.class, lock::unlock);
    }

    @Test
    void leaderCampaignsAgainAfterALoss() throws Exception {
        MortiseLockRegistry registry = new MortiseLockRegistry(servers.client(), servers.prefix, Duration.ZERO);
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
}
