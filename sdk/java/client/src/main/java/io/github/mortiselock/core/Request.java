package io.github.mortiselock.core;

import java.util.Map;

/**
 * The parameters of an acquire. The fields are sent as they are. The TTL is 0 in the strict tier, and the timeout and
 * the maximum hold may be {@link Core#FOREVER}. A maximum suspension of 0 means that the hold is lost at its deadline.
 */
public record Request(
        String name, Map<String, Object> fields, long fastTtl, long timeout, long lockDelay, long maxHold,
        long maxSuspend, boolean continueFenced) {

    boolean isClaim() {
        return fields.containsKey("claim");
    }

    /** Reports whether the grant must be confirmed (H7). */
    boolean provisional() {
        return lockDelay > 0 || fields.get("min_hold_ms") instanceof Long millis && millis > 0;
    }
}
