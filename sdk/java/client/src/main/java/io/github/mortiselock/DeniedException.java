package io.github.mortiselock;

import java.time.Duration;

/** Authentication or authorization failed. */
public final class DeniedException extends MortiseException {
    private static final long serialVersionUID = 1;

    /** Creates an exception. */
    public DeniedException(String message, String reason) {
        super(message, reason, Duration.ZERO);
    }
}
