package io.github.mortiselock;

import io.github.mortiselock.core.Json;
import io.github.mortiselock.core.Reservations;
import java.time.Duration;
import java.util.Optional;

/**
 * A strict lock that is in use.
 *
 * @param name the lock's name
 * @param holder the client name of its first hold; empty during a lock-delay or minimum hold
 * @param token the fencing token of that hold, or 0
 * @param heldFor the time since the grant of that hold
 * @param waiters the length of the lock's queue
 * @param reservation the lock's running reservation
 */
public record ListedLock(
        String name, String holder, long token, Duration heldFor, int waiters, Optional<Reservation> reservation) {
    static ListedLock of(Json json) {
        Duration heldFor = Duration.ofMillis(json.number("held_for_ms"));
        int waiters = (int) json.number("waiters");
        return new ListedLock(json.string("name"), json.string("holder"), json.number("token"), heldFor, waiters,
                Reservations.of(json));
    }
}
