package io.github.mortiselock;

import io.github.mortiselock.core.Core;
import io.github.mortiselock.core.Request;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;

/**
 * The options of an acquire. They are immutable: each {@code with} method returns a copy.
 *
 * <p>A negative duration causes an {@link IllegalArgumentException}. A value beyond a limit of the service makes the
 * acquire fail with an {@link InvalidRequestException}.
 */
public final class LockOptions {
    private static final long UNSET = -1;

    private final Mode mode;
    private final Map<String, Object> fields;
    private final long timeout;
    private final long maxHold;
    private final long maxSuspend;
    private final boolean continueFenced;

    private LockOptions(Mode mode, Map<String, Object> fields, long timeout, long maxHold, long maxSuspend,
            boolean continueFenced) {
        this.mode = mode;
        this.fields = fields;
        this.timeout = timeout;
        this.maxHold = maxHold;
        this.maxSuspend = maxSuspend;
        this.continueFenced = continueFenced;
    }

    private static LockOptions of(Mode mode) {
        Map<String, Object> fields = Map.of("mode", mode.name().toLowerCase(Locale.ROOT));
        return new LockOptions(mode, fields, UNSET, Core.FOREVER, UNSET, false);
    }

    /** Returns the options of a strict lock with one holder. */
    public static LockOptions exclusive() {
        return of(Mode.EXCLUSIVE);
    }

    /** Returns the options of a strict lock that readers share. It excludes an exclusive hold of the same name. */
    public static LockOptions shared() {
        return of(Mode.SHARED);
    }

    /**
     * Returns the options of a semaphore whose limit is a setting of the cluster. See docs/use/limits.md.
     *
     * @param permits the permits to take, at least 1
     */
    public static LockOptions counted(int permits) {
        Arguments.require(permits >= 1, "permits must be at least 1", permits);
        return of(Mode.COUNTED).with("permits", permits);
    }

    /**
     * Returns the options of a semaphore that needs no setting.
     *
     * @param permits the permits to take, at least 1
     * @param limit the limit if no setting matches the name, on which all users must then agree
     */
    public static LockOptions counted(int permits, int limit) {
        Arguments.require(permits >= 1 && permits <= limit, "permits must be 1 to the limit of " + limit, permits);
        return counted(permits).with("limit", limit);
    }

    /**
     * Returns the options of an exclusive lock in the {@linkplain Tier#FAST fast tier}. It has no queue, lock-delay,
     * minimum hold or value.
     *
     * @param ttl the lock's own lease, 100 ms to 10 minutes
     */
    public static LockOptions fast(Duration ttl) {
        Arguments.positiveNanos("ttl", ttl);
        return exclusive().with("tier", "fast").with("ttl_ms", Arguments.millis("ttl", ttl));
    }

    /**
     * Limits the whole acquire, including the time to connect. At the limit, the call fails with a
     * {@link LockHeldException} if the service has reported the lock as busy, and otherwise with an
     * {@link UnavailableException}. Zero does not queue, and lasts at most the client's request timeout. By default
     * {@code lock} waits without limit, also through an outage, and {@code tryLock} does not wait.
     */
    public LockOptions withTimeout(Duration timeout) {
        return new LockOptions(mode, fields, Arguments.nanos("timeout", timeout), maxHold, maxSuspend, continueFenced);
    }

    /**
     * Ends the grant with {@link LossReason#MAX_HOLD} once it has been held for a positive duration, and frees the lock
     * one lock-delay later. The client enforces the limit, so a paused process keeps the lock until its lease expires.
     */
    public LockOptions withMaxHold(Duration maxHold) {
        long nanos = Arguments.positiveNanos("maxHold", maxHold);
        return new LockOptions(mode, fields, timeout, nanos, maxSuspend, continueFenced);
    }

    /**
     * Suspends a strict lock's grant at its deadline, for up to this long, instead of losing it. The grant is then not
     * valid, and signals a loss with {@link LossReason#SUSPENDED}. If the service confirms that no other client has
     * held the lock, the grant {@linkplain Grant#awaitResume resumes} with the same token. It must still be released.
     *
     * @param maxSuspend at most 10 minutes. Zero overrides the {@linkplain ClientBuilder#maxSuspend client's default}.
     */
    public LockOptions withMaxSuspend(Duration maxSuspend) {
        long nanos = Arguments.maxSuspend(maxSuspend);
        Arguments.require(nanos == 0 || tier() == Tier.STRICT, "a lock that can be suspended must be strict", tier());
        return new LockOptions(mode, fields, timeout, maxHold, nanos, continueFenced);
    }

    /**
     * Keeps the grant valid while it is suspended, although another client may then hold the lock. This is safe only if
     * every write is {@linkplain Fence fenced}. It needs an exclusive, strict lock with a maximum suspension.
     */
    public LockOptions withContinueFenced() {
        requireExclusiveStrict("a fenced lock");
        return new LockOptions(mode, fields, timeout, maxHold, maxSuspend, true);
    }

    /**
     * Keeps an exclusive lock unavailable until this long after the grant, even if it is released or lost earlier. With
     * {@code tryLock}, many hosts can start a short periodic job, and only one runs it. The limit is seven days.
     */
    public LockOptions withMinHold(Duration minHold) {
        return with("min_hold_ms", Arguments.millis("minHold", minHold));
    }

    /**
     * Keeps the lock unavailable for up to a minute after the grant is lost, so that writes in flight can drain from a
     * resource that cannot check fencing tokens. The release of a valid grant has no delay.
     */
    public LockOptions withLockDelay(Duration lockDelay) {
        return with("lock_delay_ms", Arguments.millis("lockDelay", lockDelay));
    }

    /** Attaches up to 1,024 bytes of text to the hold, such as the holder's address. Other clients can read it. */
    public LockOptions withValue(String value) {
        return with("value", Arguments.text("value", value));
    }

    LockOptions tryingByDefault() {
        return withTimeout(Duration.ofNanos(timeoutOr(0)));
    }

    LockOptions withMaxSuspendOf(LockOptions other) {
        return new LockOptions(mode, fields, timeout, maxHold, other.maxSuspend, continueFenced);
    }

    void requireExclusiveStrict(String subject) {
        Arguments.require(mode == Mode.EXCLUSIVE && tier() == Tier.STRICT,
                subject + " must be exclusive and strict", mode + " and " + tier());
    }

    LockOptions reserving(Duration duration, long key) {
        Arguments.positiveNanos("duration", duration);
        Arguments.require(nanos("min_hold_ms") == 0, "a reservation has no minHold", fields.get("min_hold_ms"));
        return withMinHold(duration).with("reservation_key", key);
    }

    LockOptions claiming(Handle handle) {
        return with("claim", handle.token()).with("reservation_key", handle.key());
    }

    boolean isClaim() {
        return fields.containsKey("claim");
    }

    private LockOptions with(String field, Object value) {
        Map<String, Object> copy = new HashMap<>(fields);
        copy.put(field, value);
        return new LockOptions(mode, Map.copyOf(copy), timeout, maxHold, maxSuspend, continueFenced);
    }

    Mode mode() {
        return mode;
    }

    Tier tier() {
        return fields.containsKey("tier") ? Tier.FAST : Tier.STRICT;
    }

    /** Reports whether some holds of the lock exclude this mode. Permits prove nothing: a limit may be raised. */
    boolean conflictsWith(List<LockOptions> held) {
        return held.stream().anyMatch(other -> other.mode != mode || other.mode == Mode.EXCLUSIVE);
    }

    /** Returns the timeout in nanoseconds. */
    long timeoutOr(long defaultTimeout) {
        return timeout == UNSET ? defaultTimeout : timeout;
    }

    Request request(String name, long defaultTimeout, long defaultMaxSuspend) {
        Map<String, Object> all = with("name", Arguments.text("name", name)).fields;
        long wait = timeoutOr(defaultTimeout);
        long suspension = maxSuspend == UNSET ? defaultMaxSuspend : maxSuspend;
        Arguments.require(suspension > 0 || !continueFenced, "continueFenced needs a positive maxSuspend", suspension);
        return new Request(
                name, all, nanos("ttl_ms"), wait, nanos("lock_delay_ms"), maxHold, suspension, continueFenced);
    }

    private long nanos(String field) {
        return (Long) fields.getOrDefault(field, 0L) * 1_000_000;
    }
}
