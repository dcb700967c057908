package io.github.mortiselock.http;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.mortiselock.core.Effect;
import io.github.mortiselock.core.Json;
import java.io.ByteArrayOutputStream;
import java.util.HashMap;
import java.util.LinkedList;
import java.util.Map;
import java.util.Queue;
import java.util.TreeMap;
import java.util.function.LongConsumer;

/** Groups the unsent requests of a connection into messages, renewals first. It is thread-safe. */
final class Outbox {
    private static final int FULL_MESSAGE_BYTES = 64 << 10;
    /** Keeps a message within the gateway's 2 MiB. The gateway's limit on one call is lower still. */
    private static final int MAX_REQUEST_BYTES = (2 << 20) - FULL_MESSAGE_BYTES - 2;

    private final Queue<Map<String, Object>> keepAlives = new LinkedList<>();
    private final TreeMap<Long, Map<String, Object>> extensions = new TreeMap<>(); // by ID, which ascends
    private final Queue<Map<String, Object>> others = new LinkedList<>();

    synchronized void add(Effect.Send send) {
        Map<String, Object> request = new HashMap<>();
        request.put("id", send.id());
        request.put("method", send.method());
        request.put("body", send.body());
        if (send.failFast()) {
            request.put("fail_fast", true);
        }
        switch (send.method()) {
            case "KeepAlive" -> keepAlives.add(request);
            case "Extend" -> extensions.put(send.id(), request);
            default -> others.add(request);
        }
    }

    /** Queues the answer to the gateway's request for the current credential. It is as urgent as a renewal. */
    synchronized void present(String authorization) {
        keepAlives.add(Map.of("authorization", authorization));
    }

    synchronized void abort(long id) {
        if (extensions.remove(id) == null) {
            others.add(Map.of("id", id, "abort", true));
        }
    }

    private synchronized Map<String, Object> next() {
        if (!keepAlives.isEmpty()) {
            return keepAlives.remove();
        }
        return extensions.isEmpty() ? others.poll() : extensions.pollFirstEntry().getValue();
    }

    /** Returns the next message, or null. It drops the requests that are too large, and reports their IDs. */
    byte[] take(LongConsumer tooLarge) {
        ByteArrayOutputStream message = new ByteArrayOutputStream();
        for (Map<String, Object> request; message.size() < FULL_MESSAGE_BYTES && (request = next()) != null; ) {
            byte[] encoded = Json.encode(request).getBytes(UTF_8);
            if (encoded.length > MAX_REQUEST_BYTES) {
                tooLarge.accept((Long) request.getOrDefault("id", 0L));
            } else {
                message.write(message.size() == 0 ? '[' : ',');
                message.writeBytes(encoded);
            }
        }
        if (message.size() == 0) {
            return null;
        }
        message.write(']');
        return message.toByteArray();
    }
}
