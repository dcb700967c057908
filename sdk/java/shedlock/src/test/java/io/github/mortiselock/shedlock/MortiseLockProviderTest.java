package io.github.mortiselock.shedlock;

import static java.time.Duration.ZERO;
import static java.time.Duration.ofHours;
import static java.time.Duration.ofMillis;
import static java.time.Duration.ofMinutes;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.Grant;
import io.github.mortiselock.MortiseClient;
import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockExtender;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

@Timeout(120)
@EnabledIfEnvironmentVariable(named = "TEST_ENDPOINT", matches = ".+", disabledReason = "needs ops/test/adapters")
class MortiseLockProviderTest {
    private final MortiseClient client = MortiseClient.builder()
            .endpoints(System.getenv("TEST_ENDPOINT"))
            .ttl(ofMinutes(1))
            .requestTimeout(ofMinutes(1))
            .build();
    private final MortiseLockProvider provider = new MortiseLockProvider(client);

    @AfterEach
    void close() {
        client.close();
    }

    private Optional<SimpleLock> lock(String name, Duration atMost, Duration atLeast) {
        return provider.lock(new LockConfiguration(Instant.now(), name, atMost, atLeast));
    }

    @Test
    void nestedTasksSeeTheirOwnGrants() {
        SimpleLock outer = lock("outer", ofHours(1), ZERO).orElseThrow();
        Grant grant = MortiseLockProvider.currentGrant();
        assertTrue(lock("outer", ofHours(1), ZERO).isEmpty());
        SimpleLock inner = lock("inner", ofHours(1), ZERO).orElseThrow();
        assertEquals("shedlock/inner", MortiseLockProvider.currentGrant().name());
        inner.unlock();
        assertSame(grant, MortiseLockProvider.currentGrant());
        outer.unlock();
        assertThrows(IllegalStateException.class, MortiseLockProvider::currentGrant);
        lock("outer", ofHours(1), ZERO).orElseThrow().unlock();
    }

    @Test
    void lockAtLeastForOutlastsTheUnlock() throws Exception {
        lock("daily", ofHours(24), ofHours(23)).orElseThrow().unlock();
        assertTrue(lock("daily", ofHours(24), ZERO).isEmpty());
        assertTrue(client.describe("shedlock/daily").delay().compareTo(ofHours(22)) > 0);
    }

    @Test
    void lockAtMostForFreesTheLockOfAStuckTask() throws Exception {
        SimpleLock stuck = lock("stuck", ofMillis(100), ZERO).orElseThrow();
        client.lock("shedlock/stuck").close();
        assertFalse(MortiseLockProvider.currentGrant().isValid());
        assertTrue(stuck.extend(ofHours(1), ZERO).isEmpty());
        stuck.unlock();
    }

    @Test
    void extensionReplacesLockAtMostFor() throws Exception {
        SimpleLock lock = lock("shortened", ofHours(1), ZERO).orElseThrow();
        lock.extend(ofMillis(100), ZERO);
        client.lock("shedlock/shortened").close();
        lock.unlock();
    }

    @Test
    void extensionLengthensLockAtLeastFor() throws Exception {
        long start = System.nanoTime();
        Runnable task = () -> LockExtender.extendActiveLock(ofHours(2), ofMillis(1500));
        new DefaultLockingTaskExecutor(provider)
                .executeWithLock(task, new LockConfiguration(Instant.now(), "extended", ofHours(1), ZERO));
        client.lock("shedlock/extended").close();
        assertTrue(System.nanoTime() - start >= ofMillis(1500).toNanos());
    }
}
