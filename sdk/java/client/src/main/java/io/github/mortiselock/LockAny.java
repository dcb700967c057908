package io.github.mortiselock;

import io.github.mortiselock.core.Core;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/** One call of {@link MortiseClient#lockAny}. docs/internals/sets.md defines the algorithm, which all SDKs share. */
final class LockAny {
    /** How often a caller follows the roster, before it assumes that unlisted names are in use. */
    private static final int GUESSES = 16;
    /** The number of a caller's first guesses that can omit the roster. */
    private static final int BLIND_GUESSES = 2;
    /** The number of unlisted names that a guess describes, if an earlier guess has failed. */
    private static final int SAMPLE_SIZE = 32;
    /** The age from which an unlisted hold is assumed to be that of another program. */
    private static final Duration LISTING_DELAY = Duration.ofSeconds(1);
    /** How long a shard that does not answer can keep a caller from the names of other shards. */
    private static final long PROBE_NANOS = Duration.ofSeconds(1).toNanos();

    private final MortiseClient client;
    private final Pool pool;
    private final LockOptions options;
    private final TimeLimit limit;
    /** The acquires that the end of the call withdraws, which discards their grants unused. */
    private final List<PendingGrant> surplus = new ArrayList<>();
    private LockHeldException busy; // the latest report of a busy name
    private String taken; // the name that the end of the call gives back, or null

    LockAny(MortiseClient client, Pool pool, LockOptions options, TimeLimit limit) {
        options.requireExclusiveStrict("the locks of lockAny");
        this.client = client;
        this.pool = pool;
        this.options = options;
        this.limit = limit;
    }

    Grant lock(boolean waits) throws InterruptedException {
        try {
            LockOptions counted = LockOptions.counted(1, pool.names().size());
            PendingGrant permit = start(pool.semaphore(), waits ? limit.waiting(counted) : counted);
            long token = MortiseClient.await(permit).token();
            PendingGrant won = waits ? await(token) : tryFree(pool.names(), limit);
            Grant grant = MortiseClient.handOver(MortiseClient.awaitGrant(won));
            occupy(grant, permit);
            taken = null;
            surplus.removeAll(List.of(permit, won));
            return grant;
        } catch (MortiseException e) {
            throw explain(limit.explain(e, busy));
        } finally {
            giveBack();
            surplus.reversed().forEach(acquire -> acquire.withdraw.run()); // the names, the turn, then the permit
        }
    }

    private MortiseException explain(MortiseException error) {
        if (error instanceof LockHeldException held) {
            String message = "none of the " + pool.names().size() + " names is free: ";
            return held.getMessage().contains(pool.semaphore()) // the caller has not asked for the pool's own locks
                    ? new LockHeldException(message + "earlier callers hold or await them", "", "", null)
                    : new LockHeldException(
                            message + held.getMessage(), held.holder(), held.value(), held.reservation().orElse(null));
        }
        return error;
    }

    /** Starts an acquire, which is a try unless the options have a timeout. */
    private PendingGrant start(String name, LockOptions with) {
        surplus.add(client.acquire(name, with, 0, false));
        return surplus.getLast();
    }

    /** Finds a name for a caller whose permit has the given token. */
    private PendingGrant await(long token) throws InterruptedException {
        Optional<PendingGrant> guessed = guess(token);
        if (guessed.isPresent()) {
            return guessed.get();
        }
        MortiseClient.await(start(pool.turn(), limit.waiting(LockOptions.exclusive())));
        try {
            TimeLimit probe = limit.within(2 * PROBE_NANOS);
            return tryFree(unlisted(describe(List.of(pool.roster()), probe).getFirst()), probe);
        } catch (MortiseException e) {
            return awaitAll(); // it reports a permanent error
        }
    }

    /** Tries unlisted names. The result is empty if the caller needs the turn. */
    private Optional<PendingGrant> guess(long token) throws InterruptedException {
        Guesses shared = client.guesses;
        List<String> candidates = List.of(); // for the sample
        Set<String> foreign = new HashSet<>();
        for (int attempt = 0; attempt < GUESSES && !limit.passed(); attempt++) {
            List<String> untaken = shared.untaken(candidates);
            // A name that the client has won in another pool is never listed, so only a sample can find it foreign.
            List<String> sample = sampleOf(untaken.isEmpty() ? candidates : untaken);
            Reading reading = readForGuess(attempt, sample);
            List<Optional<LockInfo>> states = reading.states();
            List<String> offRoster = reading.unlisted();
            foreign.addAll(shared.learnForeign(select(sample, states, LockAny::isForeign), offRoster));
            List<String> unlisted = without(offRoster, foreign);
            List<String> free = select(sample, states, state -> !inUse(state));
            // A guess must not pass the earlier callers that have found no name.
            if (holders(states.get(sample.size())).findAny().isPresent()
                    || !foreign.isEmpty() && unlisted.isEmpty() && free.isEmpty()) {
                break;
            }
            // If the turn is unknown, the reads of a sample would probably fail too.
            candidates = states.get(sample.size()).isPresent() ? unlisted : List.of();
            // Callers that arrive together have consecutive tokens, and so choose different names.
            long index = token + attempt;
            taken = shared.take(free, index)
                    .or(() -> shared.take(without(unlisted, Set.copyOf(select(sample, states, known -> true))), index))
                    .orElse(null);
            try {
                if (taken != null) {
                    return Optional.of(tryName(taken, limit.within(PROBE_NANOS)));
                }
            } catch (MortiseException e) {
                giveBack();
                if (QuotaException.exceedsHolds(e)) {
                    throw e;
                }
            }
        }
        return Optional.empty();
    }

    /** The states of a sample and then of the turn, and the unlisted names. */
    private record Reading(List<Optional<LockInfo>> states, List<String> unlisted) {}

    private Reading readForGuess(int attempt, List<String> sample) throws InterruptedException {
        List<String> watched = new ArrayList<>(sample);
        watched.add(pool.turn());
        if (attempt < BLIND_GUESSES && !client.guesses.needsRoster(pool)) {
            return new Reading(joinReads(watched), pool.names());
        }
        watched.add(pool.roster());
        List<Optional<LockInfo>> states = joinReads(watched);
        List<String> unlisted = unlisted(states.getLast());
        client.guesses.learnRoster(pool, unlisted);
        return new Reading(states, unlisted);
    }

    private void giveBack() {
        if (taken != null) {
            client.guesses.giveBack(taken);
            taken = null;
        }
    }

    /** Is like {@link #describe}, but joins the reads that are in flight. A state can thus be older than the call. */
    private List<Optional<LockInfo>> joinReads(List<String> names) throws InterruptedException {
        var reads = names.stream().map(name -> client.guesses.read(client, name, PROBE_NANOS)).toList();
        try {
            limit.within(PROBE_NANOS).await(CompletableFuture.allOf(reads.toArray(CompletableFuture[]::new)));
        } catch (MortiseException e) {
            // The other results still count.
        }
        return reads.stream().map(read -> Optional.ofNullable(read.getNow(null))).toList();
    }

    /** Returns the names whose state is known and passes a test. */
    private static List<String> select(List<String> names, List<Optional<LockInfo>> states, Predicate<LockInfo> test) {
        IntStream indexes = IntStream.range(0, names.size());
        return indexes.filter(i -> states.get(i).filter(test).isPresent()).mapToObj(names::get).toList();
    }

    private static List<String> without(List<String> names, Collection<String> excluded) {
        return names.stream().filter(name -> !excluded.contains(name)).toList();
    }

    private static List<String> sampleOf(List<String> names) {
        List<String> shuffled = new ArrayList<>(names);
        Collections.shuffle(shuffled);
        return shuffled.subList(0, Math.min(names.size(), SAMPLE_SIZE));
    }

    /** Returns whether another program seems to hold or reserve a name that the roster has not listed. */
    private static boolean isForeign(LockInfo info) {
        return info.reservation().isPresent()
                || info.holders().stream().anyMatch(holder -> holder.heldFor().compareTo(LISTING_DELAY) > 0);
    }

    /** Describes locks at once. A state is absent after any error, because a caller need not have the verb read. */
    private List<Optional<LockInfo>> describe(List<String> names, TimeLimit until) throws InterruptedException {
        var reads = names.stream().map(name -> client.describeAsync(name, Tier.STRICT)).toList();
        try {
            until.await(CompletableFuture.allOf(reads.toArray(CompletableFuture[]::new)));
        } catch (MortiseException e) {
            // The other results still count.
        } finally {
            reads.reversed().forEach(read -> read.cancel(false));
        }
        return reads.stream().map(read -> Optional.ofNullable(read.exceptionally(e -> null).join())).toList();
    }

    private static Stream<LockInfo.Holder> holders(Optional<LockInfo> state) {
        return state.stream().flatMap(info -> info.holders().stream());
    }

    private List<String> unlisted(Optional<LockInfo> roster) {
        Set<String> listed = holders(roster).map(LockInfo.Holder::value).collect(Collectors.toSet());
        IntStream indexes = IntStream.range(0, pool.names().size());
        return indexes.filter(i -> !listed.contains(String.valueOf(i))).mapToObj(pool.names()::get).toList();
    }

    /** Tries the names that are not known to be in use, one at a time, since a surplus grant could fail other tries. */
    private PendingGrant tryFree(List<String> names, TimeLimit until) throws InterruptedException {
        List<Optional<LockInfo>> states = describe(names, until.within(PROBE_NANOS));
        List<Integer> order = new ArrayList<>(IntStream.range(0, names.size()).boxed().toList());
        order.removeIf(i -> states.get(i).filter(LockAny::inUse).isPresent());
        Collections.shuffle(order);
        order.sort((a, b) -> Boolean.compare(states.get(a).isEmpty(), states.get(b).isEmpty())); // unknown names last
        for (int index : order) {
            try {
                return tryName(names.get(index), until);
            } catch (LockHeldException e) {
                // Another name may be free.
            }
        }
        return tryName(pool.names().getFirst(), until); // its error describes a holder
    }

    private static boolean inUse(LockInfo info) {
        return !info.holders().isEmpty() || info.waiters() > 0 || !info.delay().isZero()
                || info.reservation().isPresent();
    }

    private PendingGrant tryName(String name, TimeLimit until) throws InterruptedException {
        PendingGrant attempt = start(name, options.withTimeout(Duration.ZERO));
        try {
            until.await(attempt);
            return attempt;
        } catch (LockHeldException e) {
            busy = e;
            throw e;
        } catch (MortiseException e) {
            attempt.withdraw.run(); // a late grant would block this caller's own wait
            throw e;
        }
    }

    /** Waits for all names, and returns the first result. */
    private PendingGrant awaitAll() throws InterruptedException {
        List<PendingGrant> waits = pool.names().stream().map(name -> start(name, limit.waiting(options))).toList();
        // A name that an enclosing scope holds is only busy, because another name can become free.
        List<PendingGrant> usable = waits.stream().filter(wait -> !isReentry(wait)).toList();
        var first = CompletableFuture.anyOf((usable.isEmpty() ? waits : usable).toArray(CompletableFuture[]::new));
        Grant grant = (Grant) TimeLimit.after(Core.FOREVER).await(first); // each wait has the limit
        return waits.get(pool.names().indexOf(grant.name()));
    }

    private static boolean isReentry(PendingGrant wait) {
        return wait.isCompletedExceptionally() && wait.exceptionNow() instanceof MortiseException e
                && e.reason().equals("NOT_REENTRANT");
    }

    /** Keeps the permit, and lists the grant's name in the roster, until the grant ends. */
    private void occupy(Grant grant, PendingGrant permit) {
        // Without the entry, another caller only needs a further guess.
        LockOptions listing = LockOptions.shared().withValue(String.valueOf(pool.names().indexOf(grant.name())));
        PendingGrant entry = client.acquire(pool.roster(), listing, 0, false);
        Guesses shared = client.guesses;
        String name = grant.name();
        grant.whenEnded(() -> {
            shared.giveBack(name);
            List.of(entry, permit).forEach(acquire -> acquire.withdraw.run());
        });
    }
}
