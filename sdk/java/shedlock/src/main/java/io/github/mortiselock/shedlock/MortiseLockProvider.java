package io.github.mortiselock.shedlock;

import io.github.mortiselock.Grant;
import io.github.mortiselock.LockLostException;
import io.github.mortiselock.LockOptions;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.MortiseException;
import java.time.Duration;
import java.util.Deque;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentLinkedDeque;
import net.javacrumbs.shedlock.core.AbstractSimpleLock;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;

/**
 * A ShedLock provider whose locks are exclusive, strict Mortise locks. It is thread-safe.
 *
 * <p>{@code lockAtMostFor} is the lock's minimum hold, which an unlock shortens to the rest of {@code lockAtLeastFor}.
 * So no outage, pause or crash lets another instance start the task within {@code lockAtMostFor}, or seven days if that
 * is less. Neither duration depends on the hosts' wall clocks.
 */
public final class MortiseLockProvider implements ExtensibleLockProvider {
    /** The default prefix of lock names. */
    public static final String DEFAULT_PREFIX = "shedlock/";

    private static final Duration SHORTEST_HOLD = Duration.ofNanos(1);
    private static final Duration LONGEST_MIN_HOLD = Duration.ofDays(7);
    /** The locks that a thread has taken, innermost first. Another thread may unlock them. */
    private static final ThreadLocal<Deque<Grant>> CURRENT = ThreadLocal.withInitial(ConcurrentLinkedDeque::new);

    private final MortiseClient client;
    private final String prefix;

    /** Creates a provider with the {@link #DEFAULT_PREFIX}. */
    public MortiseLockProvider(MortiseClient client) {
        this(client, DEFAULT_PREFIX);
    }

    /** Creates a provider that adds a prefix to ShedLock's lock names. */
    public MortiseLockProvider(MortiseClient client, String prefix) {
        this.client = Objects.requireNonNull(client, "client");
        this.prefix = Objects.requireNonNull(prefix, "prefix");
    }

    /**
     * Returns the grant of the task that the calling thread runs, which has the fencing token. An outage longer than
     * the TTL ends the grant, although other instances stay excluded.
     *
     * @throws IllegalStateException if the thread runs no task under a lock of this class
     */
    public static Grant currentGrant() {
        Grant grant = CURRENT.get().peek();
        if (grant == null) {
            throw new IllegalStateException("the thread holds no ShedLock lock of a MortiseLockProvider");
        }
        return grant;
    }

    /**
     * Takes a lock if it is free, and the thread is not interrupted. The result is also empty if {@code lockAtMostFor},
     * which counts from the grant's arrival, passes before the task can start.
     *
     * @throws LockException if the service is unavailable or rejects the acquire, or the lock is lost at once
     */
    @Override
    public Optional<SimpleLock> lock(LockConfiguration configuration) {
        LockOptions options = LockOptions.exclusive().withMaxSuspend(Duration.ZERO).withMinHold(minHold(configuration));
        try {
            Optional<Grant> granted = client.tryLock(prefix + configuration.getName(), options);
            return granted.filter(grant -> beginScope(grant, configuration)).map(grant -> {
                CURRENT.get().push(grant);
                return new HeldLock(configuration, grant, CURRENT.get());
            });
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            return Optional.empty();
        } catch (MortiseException e) {
            throw failure("lock", configuration, e);
        }
    }

    private static boolean beginScope(Grant grant, LockConfiguration configuration) {
        try {
            grant.beginScope();
            grant.resetMaxHold(maxHold(configuration)); // as an option, a short limit could make the acquire fail
            return true;
        } catch (LockLostException e) {
            grant.setMinHoldAsync(Duration.ZERO);
            grant.releaseAsync();
            if (e.lossReason() != LossReason.MAX_HOLD) {
                throw e;
            }
            return false;
        }
    }

    private static Duration maxHold(LockConfiguration configuration) {
        return longer(configuration.getLockAtMostFor(), SHORTEST_HOLD);
    }

    /** Limits only lockAtMostFor, so that the service rejects a lockAtLeastFor that it cannot keep. */
    private static Duration minHold(LockConfiguration configuration) {
        Duration atMost = configuration.getLockAtMostFor();
        return atMost.compareTo(LONGEST_MIN_HOLD) <= 0
                ? atMost
                : longer(LONGEST_MIN_HOLD, configuration.getLockAtLeastFor());
    }

    private static Duration longer(Duration a, Duration b) {
        return a.compareTo(b) >= 0 ? a : b;
    }

    private static LockException failure(String verb, LockConfiguration configuration, Throwable cause) {
        return new LockException("cannot " + verb + " " + configuration.getName() + ": " + cause.getMessage(), cause);
    }

    /** The handle of a lock from its grant or an extension until the next extension or the unlock. */
    private static final class HeldLock extends AbstractSimpleLock {
        private final long created = System.nanoTime();
        private final Grant grant;
        private final Deque<Grant> owner;

        HeldLock(LockConfiguration configuration, Grant grant, Deque<Grant> owner) {
            super(configuration);
            this.grant = grant;
            this.owner = owner;
        }

        @Override
        protected Optional<SimpleLock> doExtend(LockConfiguration next) {
            try {
                if (!grant.setMinHoldAsync(minHold(next)).join()) {
                    owner.remove(grant); // this handle can no longer be unlocked
                    return Optional.empty();
                }
                grant.resetMaxHold(maxHold(next));
            } catch (LockLostException e) {
                // The minimum hold alone excludes other instances.
            } catch (CompletionException e) {
                throw failure("extend", next, e.getCause());
            }
            return Optional.of(new HeldLock(next, grant, owner));
        }

        /** Reports no loss, because ShedLock expects an unlock to succeed after lockAtMostFor. */
        @Override
        protected void doUnlock() {
            owner.remove(grant);
            Duration rest = lockConfiguration.getLockAtLeastFor().minusNanos(System.nanoTime() - created);
            CompletableFuture<Boolean> shortened = grant.setMinHoldAsync(longer(rest, Duration.ZERO));
            grant.releaseAsync().exceptionally(lost -> false).join();
            try {
                shortened.join();
            } catch (CompletionException e) {
                throw failure("unlock", lockConfiguration, e.getCause());
            }
        }
    }
}
