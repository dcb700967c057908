package io.github.mortiselock.shedlock;

import io.github.mortiselock.Grant;
import io.github.mortiselock.LockLostException;
import io.github.mortiselock.LockOptions;
import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.MortiseException;
import java.time.Duration;
import java.util.Deque;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.TimeUnit;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.support.LockException;

/**
 * A ShedLock provider whose locks are exclusive, strict Mortise locks. It is thread-safe.
 *
 * <p>{@code lockAtMostFor} is the lock's maximum hold, and {@code lockAtLeastFor} its minimum hold. Neither depends on
 * the hosts' wall clocks. The lock of a crashed instance is free after the client's TTL and {@code lockAtLeastFor},
 * even if {@code lockAtMostFor} is longer. An extension that lengthens {@code lockAtLeastFor} lasts only while the
 * client runs.
 */
public final class MortiseLockProvider implements ExtensibleLockProvider {
    /** The default prefix of lock names. */
    public static final String DEFAULT_PREFIX = "shedlock/";

    private static final Duration SHORTEST_HOLD = Duration.ofNanos(1);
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
     * Returns the grant of the task that the calling thread runs. It has the fencing token, and signals the loss of the
     * lock; ShedLock itself never stops a task.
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
     * Takes a lock if it is free, and the thread is not interrupted.
     *
     * @throws LockException if the service is unavailable or rejects the acquire
     */
    @Override
    public Optional<SimpleLock> lock(LockConfiguration configuration) {
        LockOptions options = LockOptions.exclusive()
                .withMaxHold(maxHold(configuration.getLockAtMostFor()))
                .withMinHold(configuration.getLockAtLeastFor());
        try {
            return client.tryLock(prefix + configuration.getName(), options)
                    .map(grant -> new HeldLock(grant, configuration.getLockAtLeastFor()));
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            return Optional.empty();
        } catch (MortiseException e) {
            throw new LockException("cannot lock " + configuration.getName() + ": " + e.getMessage(), e);
        }
    }

    private static Duration maxHold(Duration lockAtMostFor) {
        return lockAtMostFor.isZero() ? SHORTEST_HOLD : lockAtMostFor;
    }

    private static final class HeldLock implements SimpleLock {
        private final Deque<Grant> owner = CURRENT.get();
        private final long granted = System.nanoTime();
        private final Grant grant;
        private final Duration minHold;
        private volatile Duration extendedMinHold = Duration.ZERO; // from the grant

        HeldLock(Grant grant, Duration minHold) {
            this.grant = grant;
            this.minHold = minHold;
            owner.push(grant);
        }

        private Duration age() {
            return Duration.ofNanos(System.nanoTime() - granted);
        }

        @Override
        public Optional<SimpleLock> extend(Duration lockAtMostFor, Duration lockAtLeastFor) {
            if (lockAtLeastFor.compareTo(lockAtMostFor) > 0) {
                throw new IllegalArgumentException("lockAtLeastFor must not exceed lockAtMostFor");
            }
            try {
                grant.resetMaxHold(maxHold(lockAtMostFor));
            } catch (LockLostException e) {
                return Optional.empty();
            }
            extendedMinHold = age().plus(lockAtLeastFor);
            return Optional.of(this);
        }

        @Override
        public void unlock() {
            owner.remove(grant);
            Duration left = extendedMinHold.minus(age());
            if (extendedMinHold.compareTo(minHold) > 0 && !left.isNegative()) {
                // The service cannot lengthen a minimum hold, so the lock stays held instead.
                CompletableFuture.delayedExecutor(left.toMillis() + 1, TimeUnit.MILLISECONDS, Runnable::run)
                        .execute(grant::releaseAsync);
                return;
            }
            try {
                grant.release();
            } catch (LockLostException e) {
                // The client has logged the loss, and ShedLock expects unlock to succeed after lockAtMostFor.
            }
        }
    }
}
