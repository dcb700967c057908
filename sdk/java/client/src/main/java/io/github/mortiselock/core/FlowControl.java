package io.github.mortiselock.core;

import io.github.mortiselock.MortiseException;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** The windows of a client, and the timers of their slots. */
final class FlowControl {
    /** The longest time for which an attempt keeps its slot, and within which its response is a credit. */
    static final long SLOT_TIME = 2 * Loop.SECOND;

    private static final int BASE_SLOTS = 4;
    private static final int STALLED_SLOTS = 1;

    private final Loop loop;
    private final Window<Call> strict = new Window<>(BASE_SLOTS);
    private final Window<Call> fast = new Window<>(BASE_SLOTS);
    private final Window<Call> listings = new Window<>(BASE_SLOTS); // a List waits for every stalled shard
    private final Window<Call> lost = new Window<>(BASE_SLOTS); // new work must not wait for many lost holds' releases
    private final Map<Long, Window<Call>> stalled = new LinkedHashMap<>(); // by shard

    FlowControl(Loop loop) {
        this.loop = loop;
    }

    /** Returns the window of a call. The shard is 0 unless it has stalled. */
    Window<Call> window(String method, boolean fastTier, boolean releasesLostHold, long stalledShard) {
        if (stalledShard != 0) {
            return stalled.computeIfAbsent(stalledShard, shard -> new Window<>(STALLED_SLOTS));
        } else if (method.equals("List")) {
            return listings;
        } else if (releasesLostHold) {
            return lost;
        }
        return fastTier ? fast : strict;
    }

    /** Takes a slot of a window, even if none is free. */
    Slot takeSlot(Window<Call> window) {
        window.takeSlot();
        return new Slot(window);
    }

    /** Gives the free slots to queued calls. */
    void drain() {
        drain(strict);
        drain(fast);
        drain(listings);
        drain(lost);
        if (!stalled.isEmpty()) {
            List.copyOf(stalled.values()).forEach(this::drain);
            stalled.values().removeIf(Window::idle);
        }
    }

    private void drain(Window<Call> window) {
        for (Call call; (call = window.admit(loop.now)) != null; ) {
            call.onSlot(new Slot(window));
        }
    }

    /** A slot outlasts an abandoned call, or callers that give up at once could send at any rate. */
    final class Slot {
        private final Window<Call> window;
        private final Loop.Timer timer = loop.new Timer(this::end);
        private boolean resting;
        private boolean ended;

        private Slot(Window<Call> window) {
            this.window = window;
            endAt(loop.now + SLOT_TIME);
        }

        boolean ended() {
            return ended;
        }

        void endAt(long time) {
            if (!ended) {
                timer.set(time);
            }
        }

        void rest(MortiseException overload) {
            if (!ended) {
                resting = true;
                window.restSlot(overload);
            }
        }

        private void end() {
            ended = true;
            window.freeSlot(resting);
        }
    }
}
