package io.github.mortiselock;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicReference;

/**
 * The locks in which the callers of {@link MortiseClient#lockAny} meet. All SDKs must derive the same names.
 *
 * @param names the distinct names in byte order
 * @param semaphore begins with the first name, so that the access rules and quotas of that name cover it
 */
record Pool(List<String> names, String semaphore) {
    /** A Describe lists no more holders. */
    private static final int MAX_NAMES = 1000;
    private static final String ROSTER_SUFFIX = "-busy";
    private static final AtomicReference<Map.Entry<List<String>, Pool>> LATEST = new AtomicReference<>();

    /** Remembers the latest result, because all callers of a pool pass the same names. */
    static Pool of(Collection<String> unsorted) {
        List<String> given = new ArrayList<>(unsorted);
        Map.Entry<List<String>, Pool> latest = LATEST.get();
        if (latest == null || !latest.getKey().equals(given)) {
            latest = Map.entry(given, derive(given));
            LATEST.set(latest);
        }
        return latest.getValue();
    }

    private static Pool derive(List<String> unsorted) {
        List<String> names = NameSet.sorted(unsorted, MAX_NAMES);
        String suffix = "#pool-" + HexFormat.of().formatHex(sha256(String.join("\n", names)), 0, 8);
        CharBuffer first = CharBuffer.wrap(names.getFirst());
        ByteBuffer room = ByteBuffer.allocate(NameSet.MAX_NAME_BYTES - suffix.length() - ROSTER_SUFFIX.length());
        UTF_8.newEncoder().encode(first, room, true); // it stops before a character that does not fit
        return new Pool(names, first.flip() + suffix);
    }

    private static byte[] sha256(String text) {
        try {
            return MessageDigest.getInstance("SHA-256").digest(text.getBytes(UTF_8));
        } catch (NoSuchAlgorithmException e) {
            throw new IllegalStateException("every Java platform must have SHA-256", e);
        }
    }

    String roster() {
        return semaphore + ROSTER_SUFFIX;
    }

    String turn() {
        return semaphore + "-turn";
    }
}
