package io.github.mortiselock;

import java.time.Duration;

/** The transaction cannot see the last fenced write. Roll it back, and check the fence first in a new one. */
public final class StaleSnapshotException extends MortiseException {
    private static final long serialVersionUID = 1;

    /** Creates an exception. */
    public StaleSnapshotException(String message) {
        super(message, "", Duration.ZERO);
    }
}
