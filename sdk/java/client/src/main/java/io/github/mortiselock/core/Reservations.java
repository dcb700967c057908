package io.github.mortiselock.core;

import io.github.mortiselock.Reservation;
import java.time.Duration;
import java.util.Optional;

/** Reads reservations from responses. */
public final class Reservations {
    private Reservations() {}

    /** Returns the running reservation that a response reports for its lock. */
    public static Optional<Reservation> of(Json response) {
        Json json = response.object("reservation");
        if (json.string("handle").isEmpty()) {
            return Optional.empty();
        }
        Duration remaining = Duration.ofMillis(json.number("remaining_ms"));
        return Optional.of(
                new Reservation(json.string("handle"), json.string("client"), remaining, json.string("value")));
    }
}
