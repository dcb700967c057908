package io.github.mortiselock;

import java.time.Duration;

/**
 * Observes every acquire of a client and its grant, in both tiers, for metrics and traces. An exception of a hook or
 * its trace is logged, and affects no lock.
 *
 * @see ClientBuilder#hook
 */
@FunctionalInterface
public interface Hook {
    /**
     * Returns the callbacks for an acquire, or null. It runs on the acquiring thread before the acquire starts, so that
     * it can read a tracing context, and must be thread-safe.
     */
    Trace start(AcquireInfo info);

    /**
     * Describes an acquire.
     *
     * @param name the lock's name. Names are unbounded, so do not use it as a metric label.
     * @param mode the requested mode
     * @param tier the lock's tier
     * @param waits false for a try
     */
    record AcquireInfo(String name, Mode mode, Tier tier, boolean waits) {}

    /**
     * Receives the events of one acquire and its grant. All traces of a client are called on one thread, in the order
     * of the events. A method that blocks delays only later events.
     */
    interface Trace {
        /** A trace that ignores all events. */
        Trace NONE = new Trace() {};

        /** The acquire has found the lock busy, and waits. It is called at most once. */
        default void queued(String holder) {}

        /**
         * The acquire has ended. It is called exactly once.
         *
         * @param token the fencing token; 0 after an error, and in the fast tier
         * @param error null for a grant, and otherwise a {@link MortiseException} or a CancellationException
         */
        default void acquired(long token, Duration waited, RuntimeException error) {}

        /** Renewals are so late that only a quarter of the TTL remains. */
        default void suspect() {}

        /** A suspension has begun. */
        default void suspended() {}

        /** The grant has resumed after a suspension of this length. */
        default void resumed(Duration suspended) {}

        /** The grant has ended, by {@link LossReason#RELEASED} or a loss. It is called exactly once for a grant. */
        default void ended(Duration held, LossReason reason) {}
    }
}
