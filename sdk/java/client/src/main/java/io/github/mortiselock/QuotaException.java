package io.github.mortiselock;

import java.time.Duration;

/** A quota or limit was reached, or the cluster is overloaded. */
public final class QuotaException extends MortiseException {
    private static final long serialVersionUID = 1;

    /** Creates an exception. */
    public QuotaException(String message, String reason, Duration retryAfter) {
        super(message, reason, retryAfter);
    }
}
