package io.github.mortiselock;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.mortiselock.http.SystemRandom;
import java.util.Base64;
import java.util.HexFormat;

/** The identity of a reservation. The service checks the limits of its parts. */
record Handle(String name, long token, long key) {
    private static final String MALFORMED = "malformed or truncated reservation handle";

    static long newKey() {
        return SystemRandom.INSTANCE.nextLong(1, 1L << 53);
    }

    static Handle parse(String text) {
        String[] parts = text.split("\\.");
        Arguments.require(parts.length == 5, MALFORMED, text);
        Handle handle;
        try {
            String name = new String(Base64.getUrlDecoder().decode(parts[1]), UTF_8);
            handle = new Handle(name, Long.parseLong(parts[2]), Long.parseLong(parts[3]));
        } catch (IllegalArgumentException e) {
            throw new IllegalArgumentException(MALFORMED, e);
        }
        // A token of 0 would make the claim an ordinary acquire.
        Arguments.require(handle.token > 0 && handle.format().equals(text.strip()), MALFORMED, text);
        return handle;
    }

    String format() {
        String encoded = Base64.getUrlEncoder().withoutPadding().encodeToString(name.getBytes(UTF_8));
        String text = "mr1." + encoded + "." + token + "." + key;
        return text + "." + HexFormat.of().formatHex(IdempotencyKey.sha256(text), 0, 4);
    }
}
