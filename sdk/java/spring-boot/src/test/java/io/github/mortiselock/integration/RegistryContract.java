package io.github.mortiselock.integration;

import static io.github.mortiselock.boot.Servers.eventually;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.boot.Link;
import io.github.mortiselock.boot.Servers;
import java.time.Duration;
import java.util.ConcurrentModificationException;
import java.util.Locale;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.dao.CannotAcquireLockException;
import org.springframework.integration.leader.Context;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.integration.support.locks.ExpirableLockRegistry;
import org.springframework.integration.support.locks.RenewableLockRegistry;

/** The behaviour on which users of a registry rely. The JDBC registry must pass too, as a control. */
abstract class RegistryContract {
    private static final Executor THREAD = task -> new Thread(task).start();

    @RegisterExtension
    final Servers servers = new Servers();

    /** Returns the URL of the store. */
    abstract String url();

    /** Returns the registry of another instance. */
    abstract RenewableLockRegistry<?> instance(String url, Duration timeToLive);

    RenewableLockRegistry<?> instance(String url) {
        return instance(url, MortiseLockRegistry.DEFAULT_TIME_TO_LIVE);
    }

    /** Takes a lock from the calling thread. */
    abstract void expire(Lock lock) throws Exception;

    @Test
    void isReentrantForItsOwnerOnly() throws Exception {
        RenewableLockRegistry<?> registry = instance(url());
        Lock lock = registry.obtain("key");
        Lock rival = instance(url()).obtain("key");
        lock.lock();
        assertTrue(registry.obtain("key").tryLock());
        lock.unlock();
        assertInstanceOf(ExpirableLockRegistry.class, registry).expireUnusedOlderThan(0);
        registry.renewLock("key");
        CompletableFuture.runAsync(() -> {
                    assertFalse(lock.tryLock());
                    assertThrows(IllegalMonitorStateException.class, lock::unlock);
                    assertThrows(IllegalMonitorStateException.class, () -> registry.renewLock("key"));
                }, THREAD)
                .get();
        assertFalse(rival.tryLock());
        lock.unlock();
        assertTrue(rival.tryLock());
    }

    @Test
    void acceptsAnyStringAndNothingElse() {
        RenewableLockRegistry<?> registry = instance(url());
        for (String key : new String[] {"", "line\n", "x".repeat(1000), "x".repeat(1001)}) {
            assertTrue(registry.obtain(key).tryLock());
            assertFalse(instance(url()).obtain(key).tryLock());
        }
        assertThrows(IllegalArgumentException.class, () -> registry.obtain(7));
        assertThrows(IllegalArgumentException.class, () -> registry.obtain(null));
    }

    @Test
    void ignoresTheCaseOfAUuidOnly() {
        RenewableLockRegistry<?> registry = instance(url());
        RenewableLockRegistry<?> rival = instance(url());
        String uuid = UUID.randomUUID().toString();
        assertTrue(registry.obtain(uuid).tryLock() && registry.obtain("key").tryLock());
        assertFalse(rival.obtain(uuid.toUpperCase(Locale.ROOT)).tryLock());
        assertTrue(rival.obtain("KEY").tryLock());
    }

    @Test
    void outageWithinALongTimeToLiveCostsNoLock() throws Exception {
        Duration timeToLive = Duration.ofMinutes(10);
        try (Link link = new Link(url())) {
            RenewableLockRegistry<?> registry = instance(link.url(), timeToLive);
            Lock lock = registry.obtain("key");
            Lock rival = instance(url(), timeToLive).obtain("key");
            lock.lock();
            link.outage(() -> assertFalse(rival.tryLock()));
            registry.renewLock("key");
            assertTrue(lock.tryLock());
            lock.unlock();
            lock.unlock();
            eventually(rival::tryLock);
        }
    }

    @Test
    void reportsALoss() throws Exception {
        RenewableLockRegistry<?> registry = instance(url());
        Lock lock = registry.obtain("key");
        lock.lock();
        expire(lock);
        assertThrows(IllegalStateException.class, () -> registry.renewLock("key"));
        assertThrows(ConcurrentModificationException.class, lock::unlock);
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
    }

    @Test
    void reportsAnOutage() throws Exception {
        try (Link link = new Link(url())) {
            Lock lock = instance(link.url()).obtain("key");
            Lock other = instance(link.url()).obtain("key");
            link.cut();
            var untimed = CompletableFuture.runAsync(
                    () -> assertThrows(CannotAcquireLockException.class, lock::tryLock), THREAD);
            assertThrows(CannotAcquireLockException.class, () -> other.tryLock(1, TimeUnit.MILLISECONDS));
            untimed.get();
        }
    }

    /** The first leader's heartbeat is so slow that its lease ends between two of them. */
    @Test
    void leaderStepsDownBeforeItsSuccessorStarts() throws Exception {
        try (Link link = new Link(url())) {
            LockRegistryLeaderInitiator first = new LockRegistryLeaderInitiator(instance(link.url()));
            first.setHeartBeatMillis(2 * Servers.SHORT.toMillis());
            CompletableFuture<Boolean> twoLeaders = new CompletableFuture<>();
            var second = new LockRegistryLeaderInitiator(instance(url()), new DefaultCandidate() {
                @Override
                public void onGranted(Context context) {
                    twoLeaders.complete(first.getContext().isLeader());
                }
            });
            try {
                first.start();
                eventually(first.getContext()::isLeader);
                second.start();
                link.cut();
                assertEquals(false, twoLeaders.get());
            } finally {
                first.stop();
                second.stop();
            }
        }
    }
}
