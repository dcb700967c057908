package io.github.mortiselock;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.UUID;

/**
 * Idempotency keys, for resources that cannot check a fencing token, such as a payment API.
 *
 * <p>A paused holder may send its request after the next holder has sent the same one. The resource can discard the
 * duplicate only if both carry the same key, so a key must depend only on the work item: never on the fencing token,
 * the client, the attempt or the time.
 */
public final class IdempotencyKey {
    private IdempotencyKey() {}

    /**
     * Returns the key of an operation, such as "payout", on the work item that the IDs identify. Recurring work needs
     * an ID for the occurrence, such as the billing period. The key has the form of a UUID, is the same in every
     * Mortise SDK and release, and is not a secret.
     */
    public static String of(String operation, String id, String... moreIds) {
        StringBuilder input = new StringBuilder(netstring(operation)).append(netstring(id));
        for (String more : moreIds) {
            input.append(netstring(more));
        }
        byte[] sum = sha256(input.toString());
        sum[6] = (byte) (sum[6] & 0x0f | 0x80); // the version and variant of RFC 9562
        sum[8] = (byte) (sum[8] & 0x3f | 0x80);
        ByteBuffer bytes = ByteBuffer.wrap(sum);
        return new UUID(bytes.getLong(), bytes.getLong()).toString();
    }

    static byte[] sha256(String text) {
        try {
            return MessageDigest.getInstance("SHA-256").digest(text.getBytes(StandardCharsets.UTF_8));
        } catch (NoSuchAlgorithmException e) {
            throw new AssertionError("every Java platform has SHA-256", e);
        }
    }

    private static String netstring(String text) {
        return Arguments.text("an ID", text).getBytes(StandardCharsets.UTF_8).length + ":" + text + ",";
    }
}
