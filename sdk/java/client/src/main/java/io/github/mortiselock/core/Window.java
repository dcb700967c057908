package io.github.mortiselock.core;

import java.util.TreeMap;

/** Counts the calls that have a slot, and queues the calls that wait for a slot. */
final class Window {
    private record Waiting(Call call, long since) {}

    int inUse;

    private final TreeMap<Long, Waiting> startedWork = new TreeMap<>(); // by ticket
    private final TreeMap<Long, Waiting> newWork = new TreeMap<>();
    /** An outage causes so many releases of lost holds that new work must not wait for all of them. */
    private final TreeMap<Long, Waiting> lostHolds = new TreeMap<>();
    private long lastTicket;
    private boolean lostTurn;
    private long patience; // how long a caller has waited before it gave up
    private long patienceEnd;

    /** Queues a call, and returns the ticket with which it can leave. */
    long enqueue(Call call, long now) {
        var queue = call.isStartedWork() ? startedWork : newWork;
        (call.releasesLostHold ? lostHolds : queue).put(++lastTicket, new Waiting(call, now));
        return lastTicket;
    }

    void remove(long ticket) {
        startedWork.remove(ticket);
        newWork.remove(ticket);
        lostHolds.remove(ticket);
    }

    /** Is like {@link #remove}, for a call that the application has given up. */
    void abandon(long ticket, long now) {
        Waiting waiting = newWork.get(ticket);
        remove(ticket);
        if (waiting != null && now + (now - waiting.since) > patienceEnd) {
            patience = now - waiting.since;
            patienceEnd = now + patience;
        }
    }

    /** Removes and returns the call that gets the next slot. The queue must not be empty. */
    Call next(long now) {
        if (!startedWork.isEmpty() || !hasNewWork()) {
            return (startedWork.isEmpty() ? lostHolds : startedWork).pollFirstEntry().getValue().call;
        }
        lostTurn = !lostTurn && !lostHolds.isEmpty();
        if (lostTurn) {
            return lostHolds.pollFirstEntry().getValue().call;
        }
        boolean oldestWillGiveUp = now < patienceEnd && now - newWork.firstEntry().getValue().since < 2 * patience;
        return (oldestWillGiveUp ? newWork.pollLastEntry() : newWork.pollFirstEntry()).getValue().call;
    }

    int backlog() {
        return startedWork.size();
    }

    boolean hasNewWork() {
        return !newWork.isEmpty();
    }

    boolean hasQueue() {
        return !startedWork.isEmpty() || hasNewWork() || !lostHolds.isEmpty();
    }
}
