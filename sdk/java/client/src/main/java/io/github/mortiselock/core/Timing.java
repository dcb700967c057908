package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static io.github.mortiselock.core.Loop.SECOND;

import java.util.random.RandomGenerator;

/** The durations of the section Failover of the client protocol, in nanoseconds. */
record Timing(long ttl) {
    /** The time after its wait at which a call is late. It exceeds an election. */
    static final long HEDGE_DELAY = 3 * SECOND;
    /** The time after which a call that got no gateway is due again. */
    static final long RECHECK_DELAY = 500 * MILLISECOND;

    private static final long MAX_PERIOD = 30 * SECOND; // keeps the failover of a long TTL prompt
    private static final long MIN_TIMEOUT = 6 * SECOND; // a working gateway responds sooner, even if a shard does not
    private static final long MIN_BACKOFF = 20 * MILLISECOND;
    private static final long MAX_BACKOFF = SECOND;

    long period() {
        return Math.min(ttl, MAX_PERIOD);
    }

    /** Is rounded up, so that a tag is late in the third step after its round. */
    long step() {
        return (period() / 9 + MILLISECOND - 1) / MILLISECOND * MILLISECOND;
    }

    long timeout() {
        return Math.max(period(), MIN_TIMEOUT);
    }

    /** Returns the delay of a retry (H11). */
    static long backoff(int earlierFailures, RandomGenerator random) {
        long limit = (long) Math.min(MIN_BACKOFF * Math.pow(2, earlierFailures), MAX_BACKOFF);
        return random.nextLong(limit / 2, limit);
    }
}
