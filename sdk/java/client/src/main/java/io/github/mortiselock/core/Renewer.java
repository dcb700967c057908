package io.github.mortiselock.core;

import io.github.mortiselock.core.Failover.Gateway;
import io.github.mortiselock.core.Transport.Attempt;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;

/** Decides when and where a lease is renewed (H5, and the section Renewals of the client protocol). */
final class Renewer {
    private static final long UNSCHEDULED = Long.MAX_VALUE;
    /** Keeps the step of a long TTL from delaying the notice of a second loss. */
    private static final long MAX_HINT_SPACING = 1500 * Loop.MILLISECOND;

    /** What needs a result: a tag, or a hold that is affected (H6) or fast. */
    sealed interface Item permits Tag, Named {}

    record Tag(String value) implements Item {}

    record Named(Hold hold) implements Item {}

    /** The state of a missing item. */
    private static final class Progress {
        final long missingSince;
        boolean late;
        boolean omitted; // a gateway has responded without it

        Progress(long missingSince) {
            this.missingSince = missingSince;
        }
    }

    private final Lease lease;
    private final Loop loop;
    private final Failover failover;
    private final Timing timing;
    private final Loop.Timer timer;
    private final long openedAt;

    private final Map<Item, Progress> missing = new LinkedHashMap<>();
    private final Map<Attempt, List<? extends Item>> inFlight = new HashMap<>();
    private final Map<Item, Long> namedAt = new HashMap<>(); // see nameOmitted
    private long roundAt;
    private long nextRoundAt;
    private long hintedAt = Long.MIN_VALUE; // the latest time for which a hint has scheduled a round
    private long stepAt = UNSCHEDULED;
    private long retryAt = UNSCHEDULED;
    private boolean hedging; // an item was late in the previous step
    private int failures; // since the latest result

    Renewer(Lease lease) {
        this.lease = lease;
        loop = lease.loop;
        failover = lease.transport.failover;
        timing = new Timing(lease.ttl);
        // An application can hold more fast locks than the process can renew, which must not cost it a strict lock.
        timer = loop.new Timer(this::tick, lease instanceof FastLease);
        openedAt = loop.now;
        scheduleRound();
    }

    private void scheduleRound() {
        long interval = timing.period() / 3;
        roundAt = loop.now;
        nextRoundAt = loop.now + interval - (loop.now - openedAt) % interval;
    }

    /** Brings the next round forward for a hold with little lease, but not so far that rounds follow each other. */
    void renewInTime(Hold hold) {
        if (!hold.suspended() && !isMissing(lease.itemOf(hold))) {
            long at = Math.max(hold.deadline - lease.ttl / 10 * 6, roundAt + timing.step());
            nextRoundAt = Math.min(nextRoundAt, at);
        }
    }

    /** Brings the next round forward, because a hold may have been lost. */
    void onHint() {
        if (hintedAt <= loop.now) {
            hintedAt = Math.max(loop.now, hintedAt + Math.min(timing.step(), MAX_HINT_SPACING));
        }
        nextRoundAt = Math.min(nextRoundAt, hintedAt);
        schedule();
    }

    /** Sets the timer. The steps run for as long as an item is missing. */
    void schedule() {
        if (missing.isEmpty()) {
            stepAt = UNSCHEDULED;
            hedging = false;
            lease.warned = false;
        } else if (stepAt == UNSCHEDULED) {
            stepAt = loop.now + timing.step();
        }
        if (!lease.stopped) {
            timer.set(Math.min(nextRoundAt, Math.min(stepAt, retryAt)));
        }
    }

    private void tick() {
        if (loop.now >= nextRoundAt) {
            scheduleRound();
            Set<Item> listed = lease.beginRound();
            missing.keySet().retainAll(listed);
            listed.forEach(this::markMissing);
        }
        retryAt = UNSCHEDULED;
        if (loop.now >= stepAt) {
            nameOmitted();
        }
        ask(missing.keySet());
        if (loop.now >= stepAt) {
            stepAt = UNSCHEDULED;
            hedgeLateItems();
        }
        schedule();
    }

    /** Sends the preferred gateway those of some missing items on which it is not working already. */
    void ask(Collection<Item> candidates) {
        renew(failover.preferred, true, notInFlight(failover.preferred, candidates));
    }

    private Set<Item> notInFlight(Gateway gateway, Collection<Item> candidates) {
        Set<Item> items = new LinkedHashSet<>(candidates);
        inFlight.keySet().removeIf(attempt -> !attempt.pending());
        inFlight.forEach((attempt, sent) -> {
            if (attempt.gateway == gateway) {
                sent.forEach(items::remove);
            }
        });
        return items;
    }

    private void hedgeLateItems() {
        Set<Item> expiring = new HashSet<>();
        for (Hold hold : lease.holds) {
            if (hold.deadline - loop.now <= lease.ttl / 3) {
                expiring.add(lease.itemOf(hold));
            }
        }
        missing.forEach((item, progress) -> {
            progress.late |= loop.now - progress.missingSince >= timing.period() / 3 || expiring.contains(item);
        });
        List<Item> late = missing.keySet().stream().filter(item -> missing.get(item).late).toList();
        int hedges = hedging ? 2 : 1;
        hedging = !late.isEmpty();
        if (hedging) {
            for (int i = 0; i < hedges; i++) {
                Gateway gateway = failover.hedge(candidate -> !notInFlight(candidate, late).isEmpty());
                renew(gateway, false, notInFlight(gateway, late));
            }
        }
    }

    /** Looks for the holds of late tags by name, because they may have left a shard that can no longer say so. */
    private void nameOmitted() {
        namedAt.values().removeIf(at -> loop.now - at >= lease.ttl);
        Set<Item> tags = new HashSet<>();
        for (Item item : missing.keySet()) {
            Progress progress = missing.get(item);
            if (failover.preferred != null && progress.late && progress.omitted && !namedAt.containsKey(item)) {
                namedAt.put(item, loop.now);
                tags.add(item);
            }
        }
        // H18 needs the deadline here, because after a pause this runs before the timer that suspends the hold.
        List<Item> holds = lease.holds.stream()
                .filter(hold -> loop.now < hold.deadline && tags.contains(lease.itemOf(hold)))
                .<Item>map(Named::new)
                .toList();
        renew(failover.preferred, true, holds);
    }

    /** Returns the tag of a hold that nameOmitted has named, and any other item itself. */
    private Item standsFor(Item item) {
        return item instanceof Named named && !isMissing(item) ? lease.itemOf(named.hold()) : item;
    }

    /** Lets the next step name the holds of a failed request again, because a naming that fails does not count. */
    private void forgetNaming(List<? extends Item> items) {
        for (Item item : items) {
            if (item instanceof Named named && lease.holds.contains(named.hold())) {
                namedAt.remove(lease.itemOf(named.hold()));
            }
        }
    }

    private void renew(Gateway gateway, boolean isAsk, Collection<Item> items) {
        if (gateway != null && !items.isEmpty()) {
            lease.renew(new Renewal(gateway, isAsk), items);
        }
    }

    boolean isMissing(Item item) {
        return missing.containsKey(item);
    }

    void markMissing(Item item) {
        missing.putIfAbsent(item, new Progress(loop.now));
    }

    void markOmitted(Tag tag) {
        if (isMissing(tag)) {
            missing.get(tag).omitted = true;
        }
    }

    /** Forgets a hold that has ended or is no longer affected. */
    void drop(Named item) {
        if (missing.remove(item) != null) {
            schedule();
        }
    }

    /** Lets the next tag, which may be empty, take the place of a changed one that is still missing. */
    void follow(Tag tag, String nextTag) {
        Progress progress = missing.remove(tag);
        if (progress != null && !nextTag.isEmpty()) {
            missing.putIfAbsent(new Tag(nextTag), progress);
        }
    }

    void stop() {
        timer.stop();
        missing.clear();
    }

    /** The requests that go to one gateway at one time. */
    final class Renewal {
        private final Gateway gateway;
        private final boolean isAsk;
        private final long sent = loop.now;

        private Renewal(Gateway gateway, boolean isAsk) {
            this.gateway = gateway;
            this.isAsk = isAsk;
        }

        void send(String method, Map<String, Object> body, List<? extends Item> items, Consumer<Result> done) {
            Attempt attempt = lease.transport.attempt(gateway, method, body, false, result -> {
                if (lease.stopped) {
                    return;
                }
                if (isAsk && result.broken()) {
                    retryAt = Math.min(retryAt, loop.now + Timing.backoff(failures++, loop.random));
                }
                if (result.error() != null) {
                    forgetNaming(items);
                }
                done.accept(result);
                schedule();
            });
            inFlight.put(attempt, items.stream().map(Renewer.this::standsFor).toList());
        }

        /** Records a result for an item. One that was requested before the latest round does not count for it. */
        void settle(Item item) {
            Progress progress = missing.remove(item);
            if (progress == null) {
                return;
            }
            if (progress.late) {
                failover.prefer(gateway);
            }
            if (sent < roundAt) {
                missing.put(item, new Progress(roundAt));
            }
            failures = 0;
            lease.failure = null;
        }
    }
}
