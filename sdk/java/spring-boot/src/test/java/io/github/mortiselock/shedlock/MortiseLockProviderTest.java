package io.github.mortiselock.shedlock;

import static io.github.mortiselock.boot.Servers.eventually;
import static java.time.Duration.ZERO;
import static java.time.Duration.ofDays;
import static java.time.Duration.ofHours;
import static java.time.Duration.ofMillis;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.Grant;
import io.github.mortiselock.LockInfo;
import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.Tier;
import io.github.mortiselock.boot.Link;
import io.github.mortiselock.boot.Servers;
import java.time.Instant;
import java.util.UUID;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

class MortiseLockProviderTest extends ProviderContract {
    private MortiseClient client;
    private String prefix;
    private ExtensibleLockProvider provider;

    @BeforeEach
    void connect() {
        client = servers.client();
        useEmptyStore();
    }

    @Override
    void useEmptyStore() {
        prefix = UUID.randomUUID() + "/";
        provider = new MortiseLockProvider(client, prefix);
    }

    @Override
    String url() {
        return Servers.ENDPOINT;
    }

    @Override
    ExtensibleLockProvider instance(String url) {
        return new MortiseLockProvider(servers.victim(url), prefix);
    }

    @Override
    protected ExtensibleLockProvider getLockProvider() {
        return provider;
    }

    private LockInfo describe(String name) {
        return client.describeAsync(prefix + name, Tier.STRICT).join();
    }

    private boolean locked(String name) {
        LockInfo info = describe(name);
        return !info.holders().isEmpty() || !info.delay().isZero();
    }

    @Override
    protected void assertLocked(String name) {
        assertTrue(locked(name));
    }

    /** At lockAtMostFor the client starts a release, which may still be in flight. */
    @Override
    protected void assertUnlocked(String name) {
        for (int i = 0; i < 50 && locked(name); i++) {
            sleepFor(ofMillis(100));
        }
        assertFalse(locked(name));
    }

    @Test
    void nestedTasksSeeTheirOwnGrants() {
        SimpleLock outer = lock(provider, "outer", ofHours(1)).orElseThrow();
        Grant grant = MortiseLockProvider.currentGrant();
        SimpleLock inner = lock(provider, "inner", ofHours(1)).orElseThrow().extend(ofHours(2), ZERO).orElseThrow();
        assertEquals(prefix + "inner", MortiseLockProvider.currentGrant().name());
        inner.unlock();
        assertSame(grant, MortiseLockProvider.currentGrant());
        outer.unlock();
    }

    @Test
    void unlockLeavesTheRestOfLockAtLeastFor() {
        provider.lock(new LockConfiguration(Instant.now(), "daily", ofHours(48), ofHours(23))).orElseThrow().unlock();
        assertEquals(22, describe("daily").delay().minusSeconds(1).toHours());
        LockConfiguration tooLong = new LockConfiguration(Instant.now(), "monthly", ofDays(30), ofDays(29));
        assertThrows(LockException.class, () -> provider.lock(tooLong));
    }

    @Test
    void taskDoesNotStartAfterItsLockAtMostFor() {
        assertTrue(lock(provider, "job", ZERO).isEmpty());
        assertUnlocked("job");
        lock(provider, "job", ofHours(1)).orElseThrow().unlock();
    }

    @Test
    void lateUnlockLeavesTheSuccessorAlone() throws Exception {
        SimpleLock stuck = lock(provider, "job", ofMillis(100)).orElseThrow();
        eventually(() -> lock(provider, "job", ofHours(1)).isPresent());
        stuck.unlock();
        MortiseLockProvider.currentGrant().release();
        assertLocked("job");
    }

    @Test
    void unlockDuringAnOutageCompletesAfterIt() throws Exception {
        try (Link link = new Link(url())) {
            SimpleLock running = lock(instance(link.url()), "job", ofHours(1)).orElseThrow();
            link.cut();
            assertThrows(LockException.class, running::unlock);
            link.heal();
            eventually(() -> !locked("job"));
        }
    }
}
