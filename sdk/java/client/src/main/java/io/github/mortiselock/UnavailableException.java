package io.github.mortiselock;

import java.time.Duration;

/** No gateway could serve the request in time. */
public final class UnavailableException extends MortiseException {
    private static final long serialVersionUID = 1;

    /** Creates an exception. */
    public UnavailableException(String message, String reason, Duration retryAfter) {
        super(message, reason, retryAfter);
    }

    /** Creates an exception without a reason. */
    public UnavailableException(String message) {
        this(message, "", Duration.ZERO);
    }
}
