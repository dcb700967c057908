package io.github.mortiselock;

import java.time.Duration;
import java.util.Optional;

/** The lock was busy until the timeout. The properties are those that the service last reported. */
public final class LockHeldException extends MortiseException {
    private static final long serialVersionUID = 1;

    private final String holder;
    private final String value;
    private final Reservation reservation;

    /** Creates an exception. The reservation may be null. */
    public LockHeldException(String message, String holder, String value, Reservation reservation) {
        super(message, "", Duration.ZERO);
        this.holder = holder;
        this.value = value;
        this.reservation = reservation;
    }

    /** Returns the client name of a holder. It is empty during a lock-delay, minimum hold or unclaimed reservation. */
    public String holder() {
        return holder;
    }

    /** Returns that holder's {@linkplain LockOptions#withValue value}, which may be empty. */
    public String value() {
        return value;
    }

    /** Returns the lock's running reservation. */
    public Optional<Reservation> reservation() {
        return Optional.ofNullable(reservation);
    }
}
