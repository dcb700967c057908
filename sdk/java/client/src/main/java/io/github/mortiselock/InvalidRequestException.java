package io.github.mortiselock;

import java.time.Duration;

/** The service rejected an argument, or a scope would wait for its own lock. Retrying cannot succeed. */
public final class InvalidRequestException extends MortiseException {
    private static final long serialVersionUID = 1;

    /** Creates an exception. */
    public InvalidRequestException(String message, String reason) {
        super(message, reason, Duration.ZERO);
    }
}
