package io.github.mortiselock;

import java.time.Duration;

/** The lock was busy until the timeout. */
public final class LockHeldException extends MortiseException {
    private static final long serialVersionUID = 1;

    private final String holder;
    private final String value;

    /** Creates an exception. */
    public LockHeldException(String message, String holder, String value) {
        super(message, "", Duration.ZERO);
        this.holder = holder;
        this.value = value;
    }

    /** Returns the client name of a holder. It is empty during a lock-delay or minimum hold. */
    public String holder() {
        return holder;
    }

    /** Returns that holder's {@linkplain LockOptions#withValue value}, which may be empty. */
    public String value() {
        return value;
    }
}
