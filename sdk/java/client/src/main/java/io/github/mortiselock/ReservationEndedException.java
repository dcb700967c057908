package io.github.mortiselock;

import java.time.Duration;

/** A reservation was ended, has expired, or never existed in this cluster. Its work may not have been done. */
public final class ReservationEndedException extends MortiseException {
    private static final long serialVersionUID = 1;

    /** Creates an exception. */
    public ReservationEndedException(String message) {
        super(message, "RESERVATION_ENDED", Duration.ZERO);
    }
}
