package io.github.mortiselock.integration;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.mortiselock.Grant;
import io.github.mortiselock.LockLostException;
import io.github.mortiselock.LockOptions;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.UnavailableException;
import java.time.Duration;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.regex.Pattern;
import org.springframework.integration.support.locks.ExpirableLockRegistry;
import org.springframework.integration.support.locks.RenewableLockRegistry;
import org.springframework.util.Assert;

/**
 * A Spring Integration registry of exclusive, strict Mortise locks. It is thread-safe.
 *
 * <p>The client renews a lock until its unlock. Code that uses a registry learns of a loss only in its next call, so
 * each successful lock, re-entry or {@link #renewLock} excludes others for a time to live, as in the JDBC registry.
 *
 * <p>A time to live of up to a minute is a lock-delay, which needs no further requests. A longer one is a minimum hold.
 * A re-entry or renewal then restarts it with a request, and fails if it has already passed.
 */
public final class MortiseLockRegistry implements ExpirableLockRegistry<Lock>, RenewableLockRegistry<Lock> {
    /** The default prefix of lock names. */
    public static final String DEFAULT_PREFIX = "spring/";
    /** The default time to live, which equals that of the JDBC registry. */
    public static final Duration DEFAULT_TIME_TO_LIVE = Duration.ofSeconds(10);

    private static final Duration LONGEST_LOCK_DELAY = Duration.ofMinutes(1);
    private static final Duration LONGEST_MIN_HOLD = Duration.ofDays(7);
    private static final int MAX_NAME_BYTES = 512;
    private static final Pattern UUID_KEY = Pattern.compile("\\p{XDigit}{8}(-\\p{XDigit}{4}){3}-\\p{XDigit}{12}");

    record Owner(String name, Thread thread) {}

    record Hold(Grant grant, int count) {}

    final MortiseClient client;
    final LockOptions options;
    /** Keyed by thread, because one thread can still own a lost grant while another has the next one. */
    final Map<Owner, Hold> holds = new ConcurrentHashMap<>();

    private final String prefix;
    private final Duration timeToLive;
    private final boolean usesMinHold;

    /** Creates a registry with the {@link #DEFAULT_PREFIX} and the {@link #DEFAULT_TIME_TO_LIVE}. */
    public MortiseLockRegistry(MortiseClient client) {
        this(client, DEFAULT_PREFIX, DEFAULT_TIME_TO_LIVE);
    }

    /**
     * Creates a registry that adds a prefix to its keys.
     *
     * @param timeToLive at most seven days. For a leader initiator, it must exceed the heartbeat.
     */
    public MortiseLockRegistry(MortiseClient client, String prefix, Duration timeToLive) {
        Assert.isTrue(timeToLive.compareTo(LONGEST_MIN_HOLD) <= 0, "the time to live must be at most seven days");
        this.client = Objects.requireNonNull(client, "client");
        this.prefix = Objects.requireNonNull(prefix, "prefix");
        this.timeToLive = timeToLive;
        usesMinHold = timeToLive.compareTo(LONGEST_LOCK_DELAY) > 0;
        LockOptions exclusive = LockOptions.exclusive().withMaxSuspend(Duration.ZERO);
        options = usesMinHold ? exclusive.withMinHold(timeToLive) : exclusive.withLockDelay(timeToLive);
    }

    /**
     * Returns the lock of a key. All results for one key are equal and interchangeable.
     *
     * @param key a String. Other types are rejected, because their text can differ between processes. A key that is too
     *     long for a lock name, or has control characters, is replaced by a hash. The case of a UUID is ignored, as in
     *     the JDBC registry.
     */
    @Override
    public MortiseLock obtain(Object key) {
        Assert.isInstanceOf(String.class, key, "the key must be a String");
        String text = (String) key;
        String name = prefix + (UUID_KEY.matcher(text).matches() ? text.toLowerCase(Locale.ROOT) : text);
        boolean valid = name.getBytes(UTF_8).length <= MAX_NAME_BYTES && name.chars().noneMatch(Character::isISOControl)
                && UTF_8.newEncoder().canEncode(name);
        return new MortiseLock(this, valid ? name : prefix + UUID.nameUUIDFromBytes(name.getBytes(UTF_8)));
    }

    /** Does nothing, because the registry keeps state only for the locks that are held. */
    @Override
    public void expireUnusedOlderThan(long age) {}

    /**
     * Checks that the calling thread still has a lock, and restarts its time to live.
     *
     * @throws IllegalMonitorStateException if the thread does not own the lock
     * @throws IllegalStateException if the lock was lost, or the service is unavailable
     */
    @Override
    public void renewLock(Object key) {
        try {
            renew(obtain(key).grant(), Duration.ZERO);
        } catch (MortiseException e) {
            throw new IllegalStateException(e.getMessage(), e);
        }
    }

    /**
     * Is like {@link #renewLock(Object)}.
     *
     * @param ttl at most the registry's time to live, which applies instead
     */
    @Override
    public void renewLock(Object key, Duration ttl) {
        Assert.isTrue(ttl.compareTo(timeToLive) <= 0, () -> ttl + " exceeds the registry's time to live " + timeToLive);
        renewLock(key);
    }

    /**
     * Throws a MortiseException unless the lock excludes others for the time to live from now. The call lasts at most
     * the request timeout, or a shorter timeout that is positive.
     */
    void renew(Grant grant, Duration timeout) {
        if (!usesMinHold) {
            grant.check();
            return;
        }
        CompletableFuture<Boolean> restarted = grant.setMinHoldAsync(timeToLive);
        if (!timeout.isZero()) {
            restarted.orTimeout(timeout.toNanos(), TimeUnit.NANOSECONDS);
        }
        try {
            if (!restarted.join()) {
                throw new LockLostException("the time to live of " + grant.name() + " has ended", LossReason.EXPIRED);
            }
        } catch (CompletionException e) {
            throw e.getCause() instanceof MortiseException failure
                    ? failure
                    : new UnavailableException("the service did not respond within " + timeout);
        }
    }

    /** Ends the minimum hold of a grant, and reports whether one is known to have been running. */
    CompletableFuture<Boolean> endMinHold(Grant grant) {
        return usesMinHold
                ? grant.setMinHoldAsync(Duration.ZERO).exceptionally(unconfirmed -> false)
                : CompletableFuture.completedFuture(false);
    }

    /** Frees a lock, and throws a LockLostException if another process may have held it meanwhile. */
    void release(Grant grant) {
        CompletableFuture<Boolean> inMinHold = endMinHold(grant);
        try {
            grant.release();
        } catch (LockLostException e) {
            if (!inMinHold.join() && e.lossReason() != LossReason.CLOSED) { // a close keeps the lock of a scope
                throw e;
            }
        }
        inMinHold.join();
    }
}
