package io.github.mortiselock.core;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.function.Function;

/** The gateway's limits on the lists of a KeepAlive or CloseSession. */
final class Batches {
    private static final int MAX_ITEMS = 16_384;
    private static final int MAX_BYTES = 1_000_000; // leaves room for the other fields in 1 MiB

    private Batches() {}

    /** Splits items into lists that fit in one request each. The function returns the value sent for an item. */
    static <T> List<List<T>> of(Collection<T> items, Function<T, Object> encoded) {
        List<List<T>> batches = new ArrayList<>();
        List<T> batch = null;
        int bytes = 0;
        for (T item : items) {
            int size = Json.encode(encoded.apply(item)).getBytes(UTF_8).length + 1;
            if (batch == null || batch.size() == MAX_ITEMS || bytes + size > MAX_BYTES) {
                batch = new ArrayList<>();
                batches.add(batch);
                bytes = 0;
            }
            batch.add(item);
            bytes += size;
        }
        return batches;
    }
}
