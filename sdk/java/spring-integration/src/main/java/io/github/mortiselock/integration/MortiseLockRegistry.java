package io.github.mortiselock.integration;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.mortiselock.Grant;
import io.github.mortiselock.LockLostException;
import io.github.mortiselock.LockOptions;
import io.github.mortiselock.MortiseClient;
import java.time.Duration;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeoutException;
import org.springframework.integration.support.locks.ExpirableLockRegistry;
import org.springframework.integration.support.locks.RenewableLockRegistry;
import org.springframework.integration.util.CheckedCallable;
import org.springframework.integration.util.CheckedRunnable;
import org.springframework.util.Assert;

/**
 * A Spring Integration registry of exclusive, strict Mortise locks. It is thread-safe.
 *
 * <p>The client renews a lock until its unlock. Code that uses a registry learns of a loss only in its next call, so a
 * lost lock stays unavailable for a lock-delay. Each successful lock, re-entry or {@link #renewLock} thus excludes
 * others for at least that long, as the JDBC registry does for its time to live.
 */
public final class MortiseLockRegistry implements ExpirableLockRegistry, RenewableLockRegistry {
    /** The default prefix of lock names. */
    public static final String DEFAULT_PREFIX = "spring/";
    /** The default lock-delay, which equals the JDBC registry's default time to live. */
    public static final Duration DEFAULT_LOCK_DELAY = Duration.ofSeconds(10);

    private static final Duration LONGEST_LOCK_DELAY = Duration.ofMinutes(1);
    private static final int MAX_NAME_BYTES = 512;

    record Owner(String name, Thread thread) {}

    record Hold(Grant grant, int count) {}

    final MortiseClient client;
    final LockOptions options;
    /** Keyed by thread, because one thread can still own a lost grant while another has the next one. */
    final Map<Owner, Hold> holds = new ConcurrentHashMap<>();

    private final String prefix;

    /** Creates a registry with the {@link #DEFAULT_PREFIX} and the {@link #DEFAULT_LOCK_DELAY}. */
    public MortiseLockRegistry(MortiseClient client) {
        this(client, DEFAULT_PREFIX, DEFAULT_LOCK_DELAY);
    }

    /**
     * Creates a registry that adds a prefix to its keys.
     *
     * @param lockDelay at most a minute. For a leader initiator, it must exceed the heartbeat.
     */
    public MortiseLockRegistry(MortiseClient client, String prefix, Duration lockDelay) {
        Assert.isTrue(lockDelay.compareTo(LONGEST_LOCK_DELAY) <= 0, "lockDelay must be at most a minute");
        this.client = Objects.requireNonNull(client, "client");
        this.prefix = Objects.requireNonNull(prefix, "prefix");
        options = LockOptions.exclusive().withLockDelay(lockDelay).withMaxSuspend(Duration.ZERO);
    }

    /**
     * Returns the lock of a key. All results for one key are equal and interchangeable.
     *
     * @param key a String. Other types are rejected, because their text can differ between processes. A key that is too
     *     long for a lock name, or has control characters, is replaced by a hash.
     */
    @Override
    public MortiseLock obtain(Object key) {
        Assert.isInstanceOf(String.class, key, "the key must be a String");
        String name = prefix + key;
        boolean valid = name.getBytes(UTF_8).length <= MAX_NAME_BYTES && name.chars().noneMatch(Character::isISOControl)
                && UTF_8.newEncoder().canEncode(name);
        return new MortiseLock(this, valid ? name : prefix + UUID.nameUUIDFromBytes(name.getBytes(UTF_8)));
    }

    /** Does nothing, because the registry keeps state only for the locks that are held. */
    @Override
    public void expireUnusedOlderThan(long age) {}

    /**
     * Checks that the calling thread still has a lock. The client renews it without this call.
     *
     * @throws IllegalMonitorStateException if the thread does not own the lock
     * @throws IllegalStateException if the lock was lost
     */
    @Override
    public void renewLock(Object key) {
        try {
            obtain(key).grant().check();
        } catch (LockLostException e) {
            throw new IllegalStateException(e.getMessage(), e);
        }
    }

    /** Is like {@link #renewLock(Object)}, and ignores the duration. Spring Integration 7 declares this method. */
    public void renewLock(Object key, Duration ttl) {
        renewLock(key);
    }

    // The interfaces are generic only in Spring Integration 7. This class inherits from their raw types there, which
    // would erase the type parameters of the following methods.

    @Override
    public <E extends Throwable> void executeLocked(Object key, CheckedRunnable<E> work)
            throws E, InterruptedException {
        ExpirableLockRegistry.super.executeLocked(key, work);
    }

    @Override
    public <T, E extends Throwable> T executeLocked(Object key, CheckedCallable<T, E> work)
            throws E, InterruptedException {
        return ExpirableLockRegistry.super.executeLocked(key, work);
    }

    @Override
    public <E extends Throwable> void executeLocked(Object key, Duration wait, CheckedRunnable<E> work)
            throws E, InterruptedException, TimeoutException {
        ExpirableLockRegistry.super.executeLocked(key, wait, work);
    }

    @Override
    public <T, E extends Throwable> T executeLocked(Object key, Duration wait, CheckedCallable<T, E> work)
            throws E, InterruptedException, TimeoutException {
        return ExpirableLockRegistry.super.executeLocked(key, wait, work);
    }
}
