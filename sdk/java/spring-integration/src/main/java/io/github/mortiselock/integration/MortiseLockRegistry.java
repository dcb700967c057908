package io.github.mortiselock.integration;

import io.github.mortiselock.Grant;
import io.github.mortiselock.MortiseClient;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.integration.support.locks.LockRegistry;

/**
 * A Spring Integration registry of exclusive, strict Mortise locks. It is thread-safe, and keeps state only for the
 * locks that are held, so it needs no expiry of unused ones.
 */
public final class MortiseLockRegistry implements LockRegistry {
    /** The default prefix of lock names. */
    public static final String DEFAULT_PREFIX = "spring/";

    record Owner(String name, Thread thread) {}

    record Hold(Grant grant, int count) {}

    final MortiseClient client;
    /** Keyed by thread, because one thread can still own a lost grant while another has the next one. */
    final Map<Owner, Hold> holds = new ConcurrentHashMap<>();

    private final String prefix;

    /** Creates a registry with the {@link #DEFAULT_PREFIX}. */
    public MortiseLockRegistry(MortiseClient client) {
        this(client, DEFAULT_PREFIX);
    }

    /** Creates a registry that adds a prefix to its keys. */
    public MortiseLockRegistry(MortiseClient client, String prefix) {
        this.client = Objects.requireNonNull(client, "client");
        this.prefix = Objects.requireNonNull(prefix, "prefix");
    }

    /**
     * Returns the lock of a key. All results for one key are equal and interchangeable.
     *
     * @param key a String. Other types are rejected, because their text can differ between processes.
     */
    @Override
    public MortiseLock obtain(Object key) {
        if (!(Objects.requireNonNull(key, "key") instanceof String text)) {
            throw new IllegalArgumentException("key must be a String (is a " + key.getClass().getName() + ")");
        }
        return new MortiseLock(this, prefix + text);
    }
}
