/**
 * The client's logic, as a deterministic state machine. It is not part of the API.
 *
 * <p>{@link io.github.mortiselock.core.Core} takes calls, responses and the time as input, and returns
 * {@link io.github.mortiselock.core.Effect}s. It reads no clock, does no I/O, starts no thread and is not thread-safe.
 * Application code runs only as an effect. Times and durations are in nanoseconds. Comments cite the rules H1 to H22 of
 * docs/reference/client-protocol.md.
 */
package io.github.mortiselock.core;
