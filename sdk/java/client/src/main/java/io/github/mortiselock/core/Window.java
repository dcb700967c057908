package io.github.mortiselock.core;

import io.github.mortiselock.MortiseException;
import java.util.ArrayDeque;
import java.util.Queue;
import java.util.TreeMap;

/**
 * Limits the attempts in flight of some calls, and queues the others. The section Flow control of the client protocol
 * gives the reasons.
 */
final class Window<T> {
    private static final int MAX_SLOTS = 1024;
    private static final long CREDIT_TIME = 500 * Loop.MILLISECOND;

    private record Waiting<T>(T call, long since) {}

    /** Tells the callers in the queue why they wait. It is null if the window has had a credit since. */
    MortiseException failure;

    private final int base;
    private final Queue<Long> credits = new ArrayDeque<>(); // the times at which they expire
    private final TreeMap<Long, Waiting<T>> startedWork = new TreeMap<>(); // by ticket
    private final TreeMap<Long, Waiting<T>> newWork = new TreeMap<>();
    private long lastTicket;
    private int inUse;
    private int resting; // the slots in use that wait out an overload of new work
    private MortiseException latestOverload;
    private long patience; // how long a caller has waited before it gave up
    private long patienceEnd;

    Window(int base) {
        this.base = base;
    }

    /** Queues a call, and returns the ticket with which it can leave. */
    long enqueue(T call, boolean started, long now) {
        (started ? startedWork : newWork).put(++lastTicket, new Waiting<>(call, now));
        return lastTicket;
    }

    void remove(long ticket) {
        startedWork.remove(ticket);
        newWork.remove(ticket);
    }

    /** Is like {@link #remove}, for a call that the application has given up. */
    void abandon(long ticket, long now) {
        Waiting<T> waiting = newWork.get(ticket);
        remove(ticket);
        if (waiting != null && now + (now - waiting.since) > patienceEnd) {
            patience = now - waiting.since;
            patienceEnd = now + patience;
        }
    }

    /** Takes a slot for the next call and returns that call, or returns null if there is no slot or no call. */
    T admit(long now) {
        if (!hasQueue() || !hasRoom(!startedWork.isEmpty(), now)) {
            return null;
        }
        inUse++;
        if (!startedWork.isEmpty()) {
            return startedWork.pollFirstEntry().getValue().call;
        }
        boolean oldestWillGiveUp = now < patienceEnd && now - newWork.firstEntry().getValue().since < 2 * patience;
        return (oldestWillGiveUp ? newWork.pollLastEntry() : newWork.pollFirstEntry()).getValue().call;
    }

    /** Started work is not shed, so it ignores the resting slots. */
    private boolean hasRoom(boolean started, long now) {
        while (!credits.isEmpty() && credits.element() <= now) {
            credits.remove();
        }
        return (started ? inUse - resting : inUse) < base + credits.size();
    }

    /** Returns the overload for which new work would have to wait, or null. */
    MortiseException overload(long now) {
        return resting > 0 && !hasRoom(false, now) ? latestOverload : null;
    }

    /** Takes a slot, even if none is free. */
    void takeSlot() {
        inUse++;
    }

    void restSlot(MortiseException overload) {
        resting++;
        latestOverload = overload;
    }

    void freeSlot(boolean rested) {
        inUse--;
        if (rested) {
            resting--;
        }
    }

    void credit(long now) {
        if (base + credits.size() == MAX_SLOTS) {
            credits.remove();
        }
        credits.add(now + CREDIT_TIME);
        failure = null;
    }

    boolean idle() {
        return inUse == 0 && !hasQueue();
    }

    private boolean hasQueue() {
        return !startedWork.isEmpty() || !newWork.isEmpty();
    }
}
