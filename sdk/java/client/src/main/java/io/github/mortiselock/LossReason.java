package io.github.mortiselock;

/** Why a grant ended. */
public enum LossReason {
    /** No renewal succeeded in time. */
    DEADLINE,
    /** No renewal succeeded in time because the service denied them, as it does for a revoked credential. */
    DENIED,
    /** The service reported that the lease had ended. */
    EXPIRED,
    /** Another party released the lock. */
    FORCED,
    /** An admin revoked the session. */
    REVOKED,
    /** The {@linkplain LockOptions#withMaxHold maximum hold} was reached. */
    MAX_HOLD,
    /** An error, such as running out of memory, interrupted an update of the client's state. The client recovers. */
    FAULT,
    /** {@link MortiseClient#closeNow} was called. */
    CLOSED,
    /** The application released the grant. */
    RELEASED
}
