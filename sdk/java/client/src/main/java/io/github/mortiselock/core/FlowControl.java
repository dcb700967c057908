package io.github.mortiselock.core;

import io.github.mortiselock.MortiseException;
import io.github.mortiselock.QuotaException;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** Gives a client's calls their slots. It follows the section Flow control of the client protocol. */
final class FlowControl {
    /** Applies until a gateway has set a window on its connection. */
    static final long DEFAULT_WINDOW = 4;
    /** Bounds the slots of a backlog of started work, whose releases would outlast their leases in a window of 1. */
    private static final long MAX_BACKLOG_SLOTS = 8;
    /** The time after which a slot ends without a reply. */
    static final long SLOT_TIME = 2 * Loop.SECOND;

    final Window ordinary = new Window();
    /** Tells the callers in the queue why they wait. It is null if a call has had another response since. */
    MortiseException failure;

    private final Loop loop;
    private final Failover failover;
    /** Has a window of one slot for each stalled shard, so that the shard's calls cannot take all slots. */
    private final Map<Long, Window> stalled = new LinkedHashMap<>();

    FlowControl(Loop loop, Failover failover) {
        this.loop = loop;
        this.failover = failover;
    }

    /** Stands for the rejection that a call would get if it did not wait in the client. */
    static MortiseException overloadError() {
        return new QuotaException("the cluster is overloaded; retry later", "OVERLOADED", Duration.ofNanos(SLOT_TIME));
    }

    /** Returns the window of a call. The shard is 0 unless it has stalled. */
    Window window(long stalledShard) {
        return stalledShard == 0 ? ordinary : stalled.computeIfAbsent(stalledShard, shard -> new Window());
    }

    private long slots() {
        return failover.preferred == null ? DEFAULT_WINDOW : failover.preferred.window;
    }

    private long ordinarySlots() {
        return Math.max(slots(), Math.min(ordinary.backlog(), MAX_BACKLOG_SLOTS));
    }

    boolean overloaded() {
        return slots() == 1;
    }

    /** Returns the calls that wait for a shard's slot to the ordinary window. */
    void endStall(long shard) {
        for (Window window = stalled.get(shard); window != null && window.hasQueue(); ) {
            window.next(loop.now).onStallEnded();
        }
    }

    /** Gives the free slots to queued calls. */
    void drain() {
        drain(ordinary);
        if (!stalled.isEmpty()) {
            List.copyOf(stalled.values()).forEach(this::drain);
            stalled.values().removeIf(window -> window.inUse == 0 && !window.hasQueue());
        }
    }

    private void drain(Window window) {
        while (window.hasQueue() && window.inUse < (window == ordinary ? ordinarySlots() : 1)) {
            window.next(loop.now).onSlot(window);
        }
    }
}
