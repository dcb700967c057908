package io.github.mortiselock;

import io.github.mortiselock.core.Core;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Locale;
import java.util.Objects;

/** Checks of arguments. The service checks the limits that it defines. */
final class Arguments {
    private static final Duration FOREVER = Duration.ofNanos(Core.FOREVER);
    private static final Duration LONGEST_SUSPENSION = Duration.ofMinutes(10); // H15

    private Arguments() {}

    static void require(boolean condition, String rule, Object actual) {
        if (!condition) {
            throw new IllegalArgumentException(rule + " (is " + actual + ")");
        }
    }

    /** Returns a duration in nanoseconds, up to {@link Core#FOREVER}. */
    static long nanos(String field, Duration value) {
        require(!Objects.requireNonNull(value, field).isNegative(), field + " must not be negative", value);
        return value.compareTo(FOREVER) < 0 ? value.toNanos() : Core.FOREVER;
    }

    static long positiveNanos(String field, Duration value) {
        require(nanos(field, value) > 0, field + " must be positive", value);
        return nanos(field, value);
    }

    static long maxSuspend(Duration value) {
        long nanos = nanos("maxSuspend", value);
        require(value.compareTo(LONGEST_SUSPENSION) <= 0, "maxSuspend must be at most 10 minutes", value);
        return nanos;
    }

    /** Returns a duration in milliseconds, rounded up. */
    static long millis(String field, Duration value) {
        return (nanos(field, value) + 999_999) / 1_000_000;
    }

    static boolean bool(String field, String value) {
        return switch (value.toLowerCase(Locale.ROOT)) {
            case "true", "t", "yes", "y", "on", "1" -> true;
            case "false", "f", "no", "n", "off", "0" -> false;
            default -> throw new IllegalArgumentException(field + " must be true or false, got \"" + value + "\"");
        };
    }

    /** Rejects an unpaired surrogate, which would be encoded as "?" and so merge different names. */
    static String text(String field, String value) {
        boolean valid = StandardCharsets.UTF_8.newEncoder().canEncode(Objects.requireNonNull(value, field));
        require(valid, field + " must be valid Unicode", value);
        return value;
    }
}
