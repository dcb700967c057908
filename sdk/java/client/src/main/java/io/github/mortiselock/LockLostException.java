package io.github.mortiselock;

import java.time.Duration;

/** A grant has ended or is suspended, and another client may hold the lock. */
public final class LockLostException extends MortiseException {
    private static final long serialVersionUID = 1;

    private final LossReason lossReason;

    /** Creates an exception. */
    public LockLostException(String message, LossReason lossReason) {
        super(message, "", Duration.ZERO);
        this.lossReason = lossReason;
    }

    /** Returns why the grant is not valid. */
    public LossReason lossReason() {
        return lossReason;
    }
}
