package io.github.mortiselock;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.mortiselock.core.Core;
import java.time.Duration;
import java.util.Arrays;
import java.util.Collection;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;

/**
 * The result of {@link MortiseClient#lockAll}. It is thread-safe.
 *
 * <p>It becomes invalid as soon as one of its grants does, and the other locks then stay held until the release. It
 * stays invalid after a suspension; only the grants from {@link #get} resume.
 */
public final class Grants implements AutoCloseable {
    /** String's own order compares UTF-16, which sorts some characters differently from the other SDKs. */
    private static final Comparator<String> UTF8_ORDER =
            Comparator.comparing(name -> name.getBytes(UTF_8), Arrays::compareUnsigned);

    private final Map<String, Grant> byName = new LinkedHashMap<>(); // does not change after acquire

    private Grants() {}

    static Grants acquire(MortiseClient client, Collection<String> names, LockOptions options)
            throws InterruptedException {
        Arguments.require(!names.isEmpty(), "names must not be empty", names);
        Arguments.require(options.mode() == Mode.EXCLUSIVE, "the locks must be exclusive", options.mode());
        names.forEach(name -> Arguments.text("name", name));
        Grants grants = new Grants();
        try {
            grants.lockInOrder(client, names.stream().distinct().sorted(UTF8_ORDER).toList(), options);
            grants.check();
            Grant.group(grants.byName.values());
            Grant.use(grants.byName.values());
            return grants;
        } catch (InterruptedException | RuntimeException | Error e) {
            // No work has run, so a loss does not extend to the other locks. To wait could exceed the caller's limit.
            grants.byName.values().forEach(Grant::releaseAsync);
            throw e;
        }
    }

    private void lockInOrder(MortiseClient client, List<String> names, LockOptions options)
            throws InterruptedException {
        long start = System.nanoTime();
        long timeout = options.timeoutOr(Core.FOREVER);
        CompletableFuture<LockLostException> firstLoss = new CompletableFuture<>();
        for (String name : names) {
            // A limit that has passed must not become zero, which allows a whole request timeout.
            long left = timeout == 0 ? 0 : Math.max(timeout - (System.nanoTime() - start), 1);
            CallFuture<Grant> next = client.acquire(name, options.withTimeout(Duration.ofNanos(left)), left, false);
            firstLoss.thenAccept(next::completeExceptionally);
            Grant grant = MortiseClient.awaitGrant(next);
            byName.put(name, grant);
            grant.whenLost(firstLoss::complete);
        }
    }

    /**
     * Returns the grant of a name. Each grant has its own token.
     *
     * @throws IllegalArgumentException if the name was not passed to {@code lockAll}
     */
    public Grant get(String name) {
        Arguments.require(byName.containsKey(name), "the name must be one of those passed to lockAll", name);
        return byName.get(name);
    }

    /** Returns the shortest {@linkplain Grant#remaining remaining time} of the grants, or zero if this is not valid. */
    public Duration remaining() {
        Duration shortest = byName.values().stream().map(Grant::remaining).min(Comparator.naturalOrder()).orElseThrow();
        return isValid() ? shortest : Duration.ZERO;
    }

    /** Reports whether all grants have been {@linkplain Grant#isValid valid} without interruption. */
    public boolean isValid() {
        return byName.values().stream().allMatch(grant -> grant.period() == 1);
    }

    /**
     * Returns if all locks are still held.
     *
     * @throws LockLostException if a grant is not valid, or has been suspended
     */
    public void check() {
        boolean uninterrupted = isValid();
        byName.values().forEach(Grant::check);
        if (!uninterrupted) {
            throw new LockLostException("one of the locks " + byName.keySet() + " was suspended", LossReason.SUSPENDED);
        }
    }

    /** Is like {@link Grant#onLost}, but calls the listener only once, for the first grant that stops being valid. */
    public Grant.Subscription onLost(Consumer<? super LockLostException> listener) {
        Objects.requireNonNull(listener, "listener");
        AtomicBoolean called = new AtomicBoolean();
        Consumer<LockLostException> once = cause -> {
            if (!called.getAndSet(true)) {
                listener.accept(cause);
            }
        };
        List<Grant.Subscription> subscriptions = byName.values().stream().map(grant -> grant.onLost(once)).toList();
        return () -> subscriptions.forEach(Grant.Subscription::close);
    }

    /**
     * Releases all locks concurrently, as {@link Grant#releaseAsync} does. If one is suspended, or past its deadline or
     * its maximum hold, the work under all was interrupted, so all end as lost and keep their lock-delay. Closing the
     * client has the same effect.
     *
     * @return whether the service confirmed all releases. The future fails with a {@link LockLostException} if a lock
     *     was lost earlier.
     */
    public CompletableFuture<Boolean> releaseAsync() {
        Grant.prepareRelease(byName.values());
        CompletableFuture<Boolean> all = CompletableFuture.completedFuture(true);
        for (Grant grant : byName.values()) {
            all = all.thenCombine(grant.releaseAsync(), Boolean::logicalAnd);
        }
        return all;
    }

    /**
     * Is like {@link #releaseAsync}, but waits. An interrupt neither ends the wait nor is cleared.
     *
     * @throws LockLostException if a lock was lost earlier
     */
    public boolean release() {
        try {
            return releaseAsync().join();
        } catch (CompletionException e) {
            throw (LockLostException) e.getCause().fillInStackTrace();
        }
    }

    /** Calls {@link #release}. */
    @Override
    public void close() {
        release();
    }

    @Override
    public String toString() {
        return "Grants" + byName.values();
    }
}
