package io.github.mortiselock.core;

import java.util.LinkedHashMap;
import java.util.SequencedMap;

/** The acquires of one fast lock, of which only one polls. It follows the section Fast locks of the client protocol. */
final class Line {
    /** How long a lock passes from one waiter of the client to the next without a pause. */
    private static final long MAX_HANDOVER_TIME = Loop.SECOND;
    /** The longest time between the polls of another client. */
    private static final long PAUSE = 250 * Loop.MILLISECOND;
    /** The shortest time limit with which a new acquire waits for the end of a pause. */
    private static final long MIN_PATIENCE = Loop.SECOND;

    /** Holds the lock, or else polls it. An acquire that loses the front joins the waiters when it is next refused. */
    FastLease front;

    /** Has the timer that starts each waiter's next attempt. */
    private final SequencedMap<FastLease, Loop.Timer> waiters = new LinkedHashMap<>();
    private long since = Long.MAX_VALUE; // the first handover after the latest pause or poll
    private long pauseEnd = Long.MIN_VALUE;

    Line(FastLease front) {
        this.front = front;
    }

    /**
     * Reports whether a new acquire must wait for its timer. A caller that repeats its acquire would otherwise take
     * the lock in every pause.
     */
    boolean delays(long now, long until, Loop.Timer nextTry) {
        if (now >= pauseEnd || until - now < MIN_PATIENCE) {
            return false;
        }
        nextTry.set(pauseEnd);
        return true;
    }

    /** Follows a busy response. Reports whether the acquire must wait for its timer, instead of polling. */
    boolean join(FastLease acquire, Loop.Timer nextTry) {
        if (acquire == front) {
            since = Long.MAX_VALUE;
            return false;
        }
        waiters.put(acquire, nextTry);
        return true;
    }

    /** Removes an acquire, and reports whether the line is empty. If it was at the front, the oldest waiter tries. */
    boolean leave(FastLease acquire, long now) {
        if (acquire != front) {
            waiters.remove(acquire);
            return false;
        }
        var next = waiters.pollFirstEntry();
        if (next == null) {
            return true;
        }
        front = next.getKey();
        since = Math.min(since, now);
        if (now - since >= MAX_HANDOVER_TIME) { // other clients would otherwise never find the lock free
            since = Long.MAX_VALUE;
            pauseEnd = now + PAUSE;
        }
        next.getValue().set(Math.max(now, pauseEnd));
        return false;
    }
}
