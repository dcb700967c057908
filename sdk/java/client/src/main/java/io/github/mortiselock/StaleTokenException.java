package io.github.mortiselock;

import java.time.Duration;

/** A newer holder has written to the resource. The transaction must be rolled back. */
public final class StaleTokenException extends MortiseException {
    private static final long serialVersionUID = 1;

    /** Creates an exception. */
    public StaleTokenException(String message) {
        super(message, "", Duration.ZERO);
    }
}
