package io.github.mortiselock.http;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.mortiselock.core.Effect;
import io.github.mortiselock.core.Json;
import java.io.ByteArrayOutputStream;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.function.LongConsumer;

/** Groups the unsent requests of a connection into messages, renewals first. Only one thread may take messages. */
final class Outbox {
    private static final int FULL_MESSAGE_BYTES = 64 << 10;
    /** Keeps a message within the gateway's 2 MiB. The gateway's limit on one call is lower still. */
    private static final int MAX_REQUEST_BYTES = (2 << 20) - FULL_MESSAGE_BYTES - 2;

    private final Queue<Map<String, Object>> keepAlives = new ConcurrentLinkedQueue<>();
    /** They have their own queue, because each of any number of fast locks sends one. */
    private final Queue<Map<String, Object>> extensions = new ConcurrentLinkedQueue<>();
    private final Queue<Map<String, Object>> others = new ConcurrentLinkedQueue<>();

    void add(Effect.Send send) {
        Map<String, Object> request = new HashMap<>();
        request.put("id", send.id());
        request.put("method", send.method());
        request.put("body", send.body());
        if (send.failFast()) {
            request.put("fail_fast", true);
        }
        switch (send.method()) {
            case "KeepAlive" -> keepAlives.add(request);
            case "Extend" -> extensions.add(request);
            default -> others.add(request);
        }
    }

    void abort(long id) {
        others.add(Map.of("id", id, "abort", true));
    }

    /** Returns the next message, or null. It drops the requests that are too large, and reports their IDs. */
    byte[] take(LongConsumer tooLarge) {
        ByteArrayOutputStream message = new ByteArrayOutputStream();
        for (Queue<Map<String, Object>> queue : List.of(keepAlives, extensions, others)) {
            while (message.size() < FULL_MESSAGE_BYTES && !queue.isEmpty()) {
                Map<String, Object> request = queue.remove();
                byte[] encoded = Json.encode(request).getBytes(UTF_8);
                if (encoded.length > MAX_REQUEST_BYTES) {
                    tooLarge.accept((Long) request.get("id"));
                } else {
                    message.write(message.size() == 0 ? '[' : ',');
                    message.writeBytes(encoded);
                }
            }
        }
        if (message.size() == 0) {
            return null;
        }
        message.write(']');
        return message.toByteArray();
    }
}
