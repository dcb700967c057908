package io.github.mortiselock;

import java.io.Serializable;
import java.time.Duration;

/**
 * A running reservation, whether or not it is claimed.
 *
 * @param handle the handle for {@link MortiseClient#claim} and {@link MortiseClient#unreserve}
 * @param client the name of the client that has made it
 * @param remaining the time until it expires, unless a claim extends it
 * @param value the {@linkplain LockOptions#withValue value} of the call that has made it, which may be empty
 */
public record Reservation(String handle, String client, Duration remaining, String value) implements Serializable {}
