package io.github.mortiselock.shedlock;

import static io.github.mortiselock.boot.Servers.eventually;
import static java.time.Duration.ZERO;
import static java.time.Duration.ofDays;
import static java.time.Duration.ofMillis;
import static java.time.Duration.ofMinutes;
import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.boot.Link;
import io.github.mortiselock.boot.Servers;
import java.time.Duration;
import java.time.Instant;
import java.util.Optional;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.test.support.AbstractExtensibleLockProviderIntegrationTest;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

/** ShedLock's own tests of a provider, and tests of faults. The JDBC provider must pass them too, as a control. */
abstract class ProviderContract extends AbstractExtensibleLockProviderIntegrationTest {
    @RegisterExtension
    final Servers servers = new Servers();

    /** Loading AssertJ can take longer than the locks of ShedLock's tests last. */
    @BeforeAll
    static void loadAssertJ() {
        assertThat(Optional.of(0)).describedAs("").isNotEmpty();
    }

    /** Returns the URL of the store. */
    abstract String url();

    /** Returns the provider of another instance, with a short lease if the store has leases. */
    abstract LockProvider instance(String url);

    static Optional<SimpleLock> lock(LockProvider provider, String name, Duration atMost) {
        return provider.lock(new LockConfiguration(Instant.now(), name, atMost, ZERO));
    }

    /** Cuts a link for longer than a lease, and checks meanwhile that no other instance can start the job. */
    void outage(Link link) throws Exception {
        link.cut();
        long end = System.nanoTime() + Servers.SHORT.plusSeconds(2).toNanos();
        eventually(() -> {
            boolean last = System.nanoTime() > end;
            assertTrue(lock(getLockProvider(), "job", ofMinutes(10)).isEmpty(), "the job started twice");
            Thread.sleep(250);
            return last;
        });
        link.heal();
    }

    @Test
    void outageDoesNotFreeTheLockOfARunningJob() throws Exception {
        try (Link link = new Link(url())) {
            SimpleLock running = lock(instance(link.url()), "job", ofMinutes(10)).orElseThrow();
            outage(link);
            running.extend(ofMinutes(10), ZERO).orElseThrow().unlock();
            eventually(() -> lock(getLockProvider(), "job", ofMinutes(10)).isPresent());
        }
    }

    @Test
    void extensionOutlastsItsInstance() throws Exception {
        try (Link link = new Link(url())) {
            lock(instance(link.url()), "job", Servers.SHORT).orElseThrow().extend(ofMinutes(10), ZERO).orElseThrow();
            outage(link);
        }
    }

    @Test
    void extensionCanShortenTheLock() throws Exception {
        lock(getLockProvider(), "job", ofMinutes(10)).orElseThrow().extend(ofMillis(100), ZERO).orElseThrow();
        eventually(() -> lock(getLockProvider(), "job", ofMinutes(10)).isPresent());
    }

    @Test
    void acceptsAnyLockAtMostFor() {
        lock(getLockProvider(), "job", ofDays(365)).orElseThrow().unlock();
        lock(getLockProvider(), "job", ZERO).orElseThrow().unlock();
    }

    @Test
    void unlockedHandleIsInvalid() {
        SimpleLock lock = lock(getLockProvider(), "job", ofMinutes(10)).orElseThrow();
        lock.unlock();
        assertThrows(IllegalStateException.class, lock::unlock);
    }
}
