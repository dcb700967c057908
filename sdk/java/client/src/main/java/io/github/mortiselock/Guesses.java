package io.github.mortiselock;

import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.function.BiConsumer;

/**
 * What the callers of {@link MortiseClient#lockAny} in one client share, so that n callers that arrive together neither
 * repeat each other's reads, nor choose the same name. It is thread-safe.
 */
final class Guesses {
    /** The longest time for which guesses rely on what another guess has found. */
    private static final long MEMORY_NANOS = TimeUnit.SECONDS.toNanos(1);
    /** The number of entries up to which a roster is always read. */
    private static final int SHORT_ROSTER = 32;

    /** The reads in flight. */
    private final Map<String, CompletableFuture<LockInfo>> reads = new ConcurrentHashMap<>();
    /** The names that a guess tries, or has won and still holds. */
    private final Set<String> taken = new HashSet<>();
    private final Set<String> foreign = new HashSet<>();
    private TimeLimit foreignUntil = TimeLimit.after(0);
    /** The pool whose roster has listed only the client's own names. */
    private String ownPool = "";
    private TimeLimit ownUntil = TimeLimit.after(0);

    /**
     * Joins the read of a name, or starts a read with its own limit. The result is null after any error, and the caller
     * must not complete it.
     */
    CompletableFuture<LockInfo> read(MortiseClient client, String name, long limitNanos) {
        CompletableFuture<LockInfo> shared = new CompletableFuture<>();
        CompletableFuture<LockInfo> earlier = reads.putIfAbsent(name, shared);
        if (earlier != null) {
            return earlier;
        }
        BiConsumer<LockInfo, Throwable> finish = (info, error) -> {
            reads.remove(name, shared); // first, so that the next guess of a caller does not get the same state
            shared.complete(info);
        };
        try {
            client.describeAsync(name, Tier.STRICT).orTimeout(limitNanos, TimeUnit.NANOSECONDS).whenComplete(finish);
        } catch (Throwable e) { // such as an OutOfMemoryError, which the client survives
            finish.accept(null, e);
            throw e;
        }
        return shared;
    }

    /** Records the names that a sample has found foreign, and returns the known foreign names among the given names. */
    synchronized List<String> learnForeign(List<String> found, List<String> names) {
        if (foreignUntil.passed()) {
            foreign.clear();
            foreignUntil = TimeLimit.after(MEMORY_NANOS);
        }
        foreign.addAll(found);
        return names.stream().filter(foreign::contains).toList();
    }

    /** Records whether later guesses need the roster of a pool, from the names that the roster has not listed. */
    synchronized void learnRoster(Pool pool, List<String> unlisted) {
        List<String> names = pool.names();
        if (names.size() - unlisted.size() > SHORT_ROSTER && untaken(unlisted).size() == untaken(names).size()) {
            ownPool = pool.semaphore();
            ownUntil = TimeLimit.after(MEMORY_NANOS);
        } else if (ownPool.equals(pool.semaphore())) {
            ownPool = "";
        }
    }

    synchronized boolean needsRoster(Pool pool) {
        return !ownPool.equals(pool.semaphore()) || ownUntil.passed();
    }

    synchronized List<String> untaken(List<String> names) {
        return names.stream().filter(name -> !taken.contains(name)).toList();
    }

    /** Marks the name that an index selects among the untaken names. */
    synchronized Optional<String> take(List<String> names, long index) {
        List<String> choices = untaken(names);
        if (choices.isEmpty()) {
            return Optional.empty();
        }
        String name = choices.get(Math.floorMod(index, choices.size()));
        taken.add(name);
        return Optional.of(name);
    }

    synchronized void giveBack(String name) {
        taken.remove(name);
    }
}
