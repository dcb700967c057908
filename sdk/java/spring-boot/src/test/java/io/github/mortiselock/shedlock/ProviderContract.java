package io.github.mortiselock.shedlock;

import static io.github.mortiselock.boot.Servers.eventually;
import static java.time.Duration.ZERO;
import static java.time.Duration.ofDays;
import static java.time.Duration.ofMillis;
import static java.time.Duration.ofMinutes;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.boot.Link;
import io.github.mortiselock.boot.Servers;
import java.lang.reflect.Method;
import java.time.Duration;
import java.time.Instant;
import java.util.NoSuchElementException;
import java.util.Optional;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.test.support.AbstractExtensibleLockProviderIntegrationTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.InvocationInterceptor;
import org.junit.jupiter.api.extension.ReflectiveInvocationContext;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.platform.commons.support.ReflectionSupport;

/** ShedLock's own tests of a provider, and tests of faults. The JDBC provider must pass them too, as a control. */
abstract class ProviderContract extends AbstractExtensibleLockProviderIntegrationTest {
    private static final int ATTEMPTS = 5;
    /** ShedLock's tests make a few calls within locks of 2 s, so a shorter delay of each explains no failure. */
    private static final Duration STALL = ofMillis(500);

    @RegisterExtension
    final Servers servers = new Servers();

    /**
     * Repeats a failed test of ShedLock with an empty store if a stall was measured during it, because a stall can
     * outlast its locks of two seconds. The tests of mutual exclusion have no such locks, and are never repeated.
     */
    @RegisterExtension
    final InvocationInterceptor repeatTimedTests = new InvocationInterceptor() {
        @Override
        public void interceptTestMethod(
                Invocation<Void> invocation, ReflectiveInvocationContext<Method> call, ExtensionContext context)
                throws Throwable {
            Method test = call.getExecutable();
            boolean hasShortLocks = test.getName().matches(".*(Extend|AtLeastFor|Timeout).*");
            if (ProviderContract.class.isAssignableFrom(test.getDeclaringClass()) || !hasShortLocks) {
                invocation.proceed();
                return;
            }
            for (int attempt = 1; attempt < ATTEMPTS; attempt++) {
                StallMeter meter = new StallMeter(getLockProvider());
                try (meter) {
                    ReflectionSupport.invokeMethod(test, ProviderContract.this);
                    invocation.skip();
                    return;
                } catch (AssertionError | NoSuchElementException e) {
                    if (meter.longest().compareTo(STALL) < 0) {
                        throw e;
                    }
                    System.out.printf("figure: repeating %s after a stall of %d ms and %s%n",
                            test.getName(), meter.longest().toMillis(), e);
                    useEmptyStore();
                }
            }
            invocation.proceed();
        }
    };

    /** Replaces the provider with one whose store has no locks. */
    abstract void useEmptyStore();

    /** Returns the URL of the store. */
    abstract String url();

    /** Returns the provider of another instance, with a short lease if the store has leases. */
    abstract LockProvider instance(String url);

    static Optional<SimpleLock> lock(LockProvider provider, String name, Duration atMost) {
        return provider.lock(new LockConfiguration(Instant.now(), name, atMost, ZERO));
    }

    /** Cuts a link for longer than a lease, and checks meanwhile that no other instance can start the job. */
    void outage(Link link) throws Exception {
        link.outage(() -> assertTrue(lock(getLockProvider(), "job", ofMinutes(10)).isEmpty(), "the job started twice"));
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
            LockProvider victim = instance(link.url());
            eventually(() -> lock(victim, "job", Servers.SHORT)
                    .flatMap(brief -> brief.extend(ofMinutes(10), ZERO))
                    .isPresent());
            outage(link);
        }
    }

    @Test
    void extensionCanShortenTheLock() throws Exception {
        lock(getLockProvider(), "job", ofMinutes(10)).orElseThrow().extend(ofMillis(100), ZERO).orElseThrow();
        eventually(() -> lock(getLockProvider(), "job", ofMinutes(10)).isPresent());
    }

    @Test
    void acceptsALongLockAtMostFor() {
        lock(getLockProvider(), "job", ofDays(365)).orElseThrow().unlock();
    }

    @Test
    void unlockedHandleIsInvalid() {
        SimpleLock lock = lock(getLockProvider(), "job", ofMinutes(10)).orElseThrow();
        lock.unlock();
        assertThrows(IllegalStateException.class, lock::unlock);
    }
}
