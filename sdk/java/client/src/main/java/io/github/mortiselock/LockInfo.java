package io.github.mortiselock;

import io.github.mortiselock.core.Json;
import io.github.mortiselock.core.Reservations;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Optional;

/**
 * The state of a lock.
 *
 * @param name the lock's name
 * @param holders its holds
 * @param waiters the length of its queue
 * @param limit the capacity of a counted lock, or else 0
 * @param delay the remaining lock-delay or minimum hold of an ended hold
 * @param version an identifier of the set of holds; empty in the fast tier
 * @param reservation its running reservation
 */
public record LockInfo(String name, List<Holder> holders, int waiters, int limit, Duration delay, String version,
        Optional<Reservation> reservation) {
    /**
     * One hold of a lock.
     *
     * @param client the holder's client name
     * @param token the fencing token; 0 in the fast tier
     * @param mode the mode of the hold
     * @param permits the permits that it takes of a counted lock
     * @param heldFor the time since its grant
     * @param value the {@linkplain LockOptions#withValue value} of its acquire, which may be empty
     */
    public record Holder(String client, long token, Mode mode, int permits, Duration heldFor, String value) {}

    static LockInfo of(String name, Json json) {
        List<Holder> holders = json.list("holders").stream()
                .map(holder -> new Holder(
                        holder.string("holder"),
                        holder.number("token"),
                        Mode.valueOf(holder.string("mode").toUpperCase(Locale.ROOT)),
                        (int) holder.number("permits"),
                        Duration.ofMillis(holder.number("held_for_ms")),
                        holder.string("value")))
                .toList();
        Duration delay = Duration.ofMillis(json.number("delayed_ms"));
        return new LockInfo(name, holders, (int) json.number("waiters"), (int) json.number("limit"), delay,
                json.string("version"), Reservations.of(json));
    }
}
