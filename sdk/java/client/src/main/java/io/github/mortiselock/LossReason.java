package io.github.mortiselock;

/** Why a grant is not valid. */
public enum LossReason {
    /** No renewal succeeded in time. */
    DEADLINE,
    /** No renewal succeeded in time because the service denied them, as it does for a revoked credential. */
    DENIED,
    /** The grant is {@linkplain LockOptions#withMaxSuspend suspended}. This is the only reason that is not final. */
    SUSPENDED,
    /** The service could not confirm that a suspended hold had continued without interruption. */
    UNCONFIRMED,
    /** The service reported that the lease had ended. */
    EXPIRED,
    /** Another party released the lock. */
    FORCED,
    /** An admin barred the name of a fast lock from that tier while it was held. */
    STRICT_ONLY,
    /** An admin revoked the session. */
    REVOKED,
    /** The {@linkplain LockOptions#withMaxHold maximum hold} was reached. */
    MAX_HOLD,
    /** An error, such as running out of memory, interrupted an update of the client's state. The client recovers. */
    FAULT,
    /** The client was {@linkplain MortiseClient#close closed}, or a leader has kept running after it resigned. */
    CLOSED,
    /** The application released the grant. */
    RELEASED
}
