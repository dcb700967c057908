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
import java.util.concurrent.TimeUnit;
import java.util.function.LongConsumer;

/**
 * Groups the unsent requests of a connection into messages, renewals first. It is thread-safe.
 *
 * <p>Each of any number of fast locks sends an Extend without a slot. If they all entered the socket's buffers, a
 * KeepAlive could not overtake them, so they stay here until the gateway keeps up.
 */
final class Outbox {
    private static final int FULL_MESSAGE_BYTES = 64 << 10;
    /** Keeps a message within the gateway's 2 MiB. The gateway's limit on one call is lower still. */
    private static final int MAX_REQUEST_BYTES = (2 << 20) - FULL_MESSAGE_BYTES - 2;
    private static final int MAX_EXTENSIONS = 1024;
    /** An Extend counts only for this long, so that those of a silent shard do not stop the others. */
    private static final long EXTENSION_TIME = TimeUnit.SECONDS.toNanos(2);

    private final Queue<Map<String, Object>> keepAlives = new LinkedList<>();
    private final TreeMap<Long, Map<String, Object>> extensions = new TreeMap<>(); // by ID, which ascends
    private final Queue<Map<String, Object>> others = new LinkedList<>();
    private final TreeMap<Long, Long> inFlight = new TreeMap<>(); // the times at which Extends were sent, by ID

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

    /** Records a reply, and reports whether it lets a waiting request be sent. */
    synchronized boolean onReply(long id) {
        return inFlight.remove(id) != null && !extensions.isEmpty();
    }

    /** Returns the nanoseconds until a waiting request can be sent even without a reply, or Long.MAX_VALUE. */
    synchronized long delay(long now) {
        boolean waiting = !extensions.isEmpty() && !inFlight.isEmpty();
        return waiting ? inFlight.firstEntry().getValue() + EXTENSION_TIME - now : Long.MAX_VALUE;
    }

    private synchronized Map<String, Object> next(long now) {
        while (!inFlight.isEmpty() && now - inFlight.firstEntry().getValue() >= EXTENSION_TIME) {
            inFlight.pollFirstEntry();
        }
        if (!keepAlives.isEmpty()) {
            return keepAlives.remove();
        } else if (!extensions.isEmpty() && inFlight.size() < MAX_EXTENSIONS) {
            inFlight.put(extensions.firstKey(), now);
            return extensions.pollFirstEntry().getValue();
        }
        return others.poll();
    }

    /** Returns the next message, or null. It drops the requests that are too large, and reports their IDs. */
    byte[] take(long now, LongConsumer tooLarge) {
        ByteArrayOutputStream message = new ByteArrayOutputStream();
        for (Map<String, Object> request; message.size() < FULL_MESSAGE_BYTES && (request = next(now)) != null; ) {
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
