package io.github.mortiselock;

import io.github.mortiselock.core.Core;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/**
 * One call of {@link MortiseClient#lockAll}. docs/internals/sets.md defines the algorithm, which all SDKs share. It
 * waits only while it holds no later name, so concurrent calls cannot deadlock.
 */
final class LockAll {
    private static final int MAX_NAMES = 100_000;
    /** The largest number of names that are tried at once. */
    private static final int MAX_TRIES = 4096;
    /** A timeout up to this may pass before simultaneous calls have discarded each other's names. */
    private static final long SHORT_WAIT_NANOS = Duration.ofSeconds(1).toNanos();
    /** The number of names that a call that does not wait tries one at a time. */
    private static final int SINGLE_TRIES = 32;

    private final MortiseClient client;
    private final List<String> names;
    private final LockOptions options;
    private final boolean waits;
    private final TimeLimit limit;
    private final List<Grant> kept = new ArrayList<>(); // for a prefix of the names
    private final CompletableFuture<Void> firstLoss = new CompletableFuture<>(); // fails with the loss of a kept grant
    private MortiseException tryError; // of the next name, or null

    LockAll(MortiseClient client, Collection<String> names, LockOptions options) {
        Arguments.require(options.mode() == Mode.EXCLUSIVE, "the locks must be exclusive", options.mode());
        this.client = client;
        this.names = NameSet.sorted(names, MAX_NAMES);
        this.options = options;
        long timeout = options.timeoutOr(Core.FOREVER);
        waits = timeout > 0;
        limit = TimeLimit.after(waits ? timeout : Core.FOREVER); // each try has the request timeout
    }

    Grants lock() throws InterruptedException {
        try {
            lockInOrder();
            return Grants.handOver(kept);
        } catch (LockHeldException e) { // the caller's next try would otherwise find these names busy
            var releases = kept.stream().map(Grant::releaseAsync).toArray(CompletableFuture<?>[]::new);
            limit.awaitDone(CompletableFuture.allOf(releases));
            throw e;
        } catch (InterruptedException | RuntimeException | Error e) {
            // No work has run, so a loss does not extend to the other locks.
            kept.forEach(Grant::releaseAsync);
            throw e;
        }
    }

    private void lockInOrder() throws InterruptedException {
        if (names.size() == 1 || options.timeoutOr(Core.FOREVER) <= SHORT_WAIT_NANOS) {
            do {
                awaitNext(); // simultaneous calls could otherwise each get some names, and all fail
            } while (!waits && kept.size() < Math.min(names.size(), SINGLE_TRIES));
        }
        int size = MAX_TRIES;
        while (kept.size() < names.size()) {
            int before = kept.size();
            List<String> batch = names.subList(before, Math.min(before + size, names.size()));
            if (!tryAll(batch)) {
                size = Math.min(8 * (kept.size() - before + 1), MAX_TRIES); // bounds the wasted tries
                awaitNext();
            } else {
                size = Math.min(8 * (size + 1), MAX_TRIES);
            }
        }
    }

    /** Tries names at once, keeps the grants before the first failure, and reports whether it has kept all. */
    private boolean tryAll(List<String> batch) throws InterruptedException {
        LockOptions trying = options.withTimeout(Duration.ZERO);
        List<PendingGrant> tries = new ArrayList<>();
        int before = kept.size();
        try {
            batch.forEach(name -> tries.add(client.acquire(name, trying, 0, false)));
            for (PendingGrant attempt : tries) {
                keep(attempt, limit);
            }
            return true;
        } catch (MortiseException e) {
            if (!waits || QuotaException.exceedsHolds(e)) {
                throw e;
            }
            tryError = e;
            return false; // the wait for that name reports a permanent error or a loss
        } finally {
            // In reverse, so that a try that waits in the client does not get the slot of a withdrawn try.
            tries.subList(kept.size() - before, tries.size()).reversed().forEach(attempt -> attempt.withdraw.run());
        }
    }

    private void awaitNext() throws InterruptedException {
        PendingGrant wait = client.acquire(names.get(kept.size()), waits ? limit.waiting(options) : options, 0, false);
        try {
            keep(wait, TimeLimit.after(Core.FOREVER)); // the acquire has the limit, and a more precise error
            tryError = null;
        } catch (MortiseException e) {
            wait.withdraw.run();
            throw limit.explain(e, tryError);
        } catch (InterruptedException e) {
            wait.withdraw.run();
            throw e;
        }
    }

    private void keep(PendingGrant acquire, TimeLimit until) throws InterruptedException {
        until.await(CompletableFuture.anyOf(firstLoss, acquire));
        Grant grant = MortiseClient.awaitGrant(acquire);
        kept.add(grant);
        grant.whenLost(firstLoss::completeExceptionally);
    }
}
