package io.github.mortiselock;

/** The guarantees of a lock. The strict and the fast lock of one name are independent. */
public enum Tier {
    /** Replicated, with increasing fencing tokens. */
    STRICT,
    /** Best effort: the lock can have two holders after a failover, and its token is random. */
    FAST
}
