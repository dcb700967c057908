package io.github.mortiselock;

import io.github.mortiselock.core.Core;
import io.github.mortiselock.core.Json;
import java.time.Duration;
import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.SequencedSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;

/** One call for some names of a pool. docs/internals/sets.md defines the algorithm, which all SDKs share. */
final class LockAny {
    private static final long PAUSE_NANOS = TimeUnit.MILLISECONDS.toNanos(100);

    private final MortiseClient client;
    private final Pool pool;
    private final LockOptions options;
    private final boolean waits;
    private final TimeLimit limit;
    private final SequencedSet<PendingGrant> surplus = new LinkedHashSet<>(); // discarded at the end of the call
    private PendingGrant direct; // the wait at one name, or null
    private MortiseException busy; // the latest report of too few free names, or null

    LockAny(MortiseClient client, Pool pool, LockOptions options, TimeLimit limit) {
        this.client = client;
        this.pool = pool;
        this.options = options;
        this.limit = limit;
        waits = options.timeoutOr(Core.FOREVER) > 0;
    }

    /** Passes the grants to a function in name order, and discards them if the function fails. */
    <T> T lock(Function<List<Grant>, T> handOver) throws InterruptedException {
        try {
            PendingGrant free = waits ? null : start(pool.turn(), LockOptions.exclusive().withTimeout(Duration.ZERO));
            boolean queues = waits || !limit.awaitDone(free) || free.isCompletedExceptionally();
            PendingGrant turn = queues ? start(pool.turn(), limit.waiting(LockOptions.exclusive())) : free;
            while (!waits && !TimeLimit.after(PAUSE_NANOS).awaitDone(turn)) {
                read(0, turn, TimeLimit.after(Core.FOREVER)); // the turn has the limit, and a more precise error
            }
            MortiseClient.await(turn);
            List<PendingGrant> won = take(read(waits ? 1 : 0, null, limit));
            while (won.isEmpty()) {
                Json found = read(waits ? MortiseClient.WATCH_WAIT_MILLIS : 0, direct, limit);
                won = found == null ? List.of(direct) : take(found);
            }
            T result = handOver.apply(won.stream().map(acquire -> MortiseClient.own(acquire.resultNow())).toList());
            won.forEach(surplus::remove);
            return result;
        } catch (MortiseException e) {
            throw pool.explain(limit.explain(e, busy));
        } finally {
            discard(List.copyOf(surplus)); // the turn comes last
        }
    }

    /** Returns the free names, or null if an optional acquire succeeds first. A try fails if too few names are free. */
    private Json read(long waitMillis, PendingGrant acquire, TimeLimit until) throws InterruptedException {
        CallFuture<Json> read = client.findFree(pool.query(waitMillis));
        try {
            CompletableFuture<?> first = acquire == null ? read : CompletableFuture.anyOf(acquire, read);
            if (!(until.await(first) instanceof Json found)) {
                return null;
            } else if (!waits && found.strings("free").size() < pool.count()) {
                PendingGrant attempt = startTry(pool.firstBusy(found.strings("free")));
                limit.await(attempt); // its error describes a holder
                giveBack(List.of(attempt));
            }
            return read.resultNow();
        } finally {
            read.withdraw.run();
        }
    }

    /** Tries the names of a read, and returns all grants or none. Its caller has the turn. */
    private List<PendingGrant> take(Json found) throws InterruptedException {
        String contended = found.string("contended");
        if (found.strings("free").size() < pool.count()) {
            busy = pool.tooFewFree();
        } else {
            List<String> names = pool.choose(found.strings("free"));
            List<PendingGrant> tries = names.stream().map(this::startTry).toList();
            try {
                for (PendingGrant attempt : tries) {
                    limit.await(attempt);
                }
                return tries;
            } catch (LockHeldException e) {
                busy = e;
                giveBack(tries);
            } catch (UnavailableException | QuotaException e) {
                giveBack(tries);
                if (!waits || !QuotaException.allowsRetry(e) || !limit.pause(PAUSE_NANOS)) {
                    throw e;
                }
            }
            contended = names.getFirst();
        }
        if (waits && pool.count() == 1 && direct == null && !contended.isEmpty()) {
            direct = start(contended, limit.waiting(options)); // callers that queue at the names could take them all
        }
        return List.of();
    }

    private PendingGrant startTry(String name) {
        return start(name, options.withTimeout(Duration.ZERO));
    }

    private PendingGrant start(String name, LockOptions with) {
        surplus.add(client.acquire(name, with, 0, false));
        return surplus.getLast();
    }

    /** Waits for some tries and for the release of their grants, which the next read would otherwise count as busy. */
    private void giveBack(List<PendingGrant> tries) throws InterruptedException {
        List<CompletableFuture<?>> releases = new ArrayList<>();
        for (PendingGrant attempt : tries) {
            if (limit.awaitDone(attempt) && !attempt.isCompletedExceptionally()) {
                releases.add(attempt.resultNow().releaseAsync());
            }
        }
        limit.awaitDone(CompletableFuture.allOf(releases.toArray(CompletableFuture<?>[]::new)));
        discard(tries);
    }

    private void discard(List<PendingGrant> acquires) {
        acquires.reversed().forEach(acquire -> acquire.withdraw.run());
        acquires.forEach(surplus::remove);
    }
}
