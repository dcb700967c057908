package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.core.Effect.Send;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** Replays the traces that specify flow control and failover for all SDKs. Their directory describes the format. */
class TraceTest extends CoreHarness {
    private static final long TOLERANCE_MILLIS = 5;

    private record Line(long millis, String verb, String subject, Map<String, String> arguments) {
        static Line parse(String text) {
            String[] words = text.split(" +");
            Map<String, String> arguments = Stream.of(words).skip(3)
                    .map(word -> word.split("="))
                    .collect(Collectors.toMap(pair -> pair[0], pair -> pair[1]));
            return new Line(Long.parseLong(words[0]), words[1], words[2], arguments);
        }

        String string(String key) {
            return arguments.getOrDefault(key, "");
        }

        long number(String key, long fallback) {
            return arguments.containsKey(key) ? Long.parseLong(string(key)) : fallback;
        }

        List<String> list(String key) {
            return arguments.containsKey(key) ? List.of(string(key).split(",")) : List.of();
        }
    }

    private final Map<String, Send> requests = new HashMap<>(); // by label
    private final Map<String, Core.Operation> acquires = new HashMap<>();
    private final Map<String, Hold> grants = new HashMap<>();
    private final Map<Hold, Long> warnedDeadlines = new HashMap<>();
    private long ttlMillis;
    private long lastToken;

    static List<Path> traces() throws IOException {
        try (Stream<Path> files = Files.list(Path.of("../../testdata/traces"))) {
            return files.filter(file -> file.toString().endsWith(".trace")).sorted().toList();
        }
    }

    @ParameterizedTest
    @MethodSource("traces")
    void replay(Path trace) throws IOException {
        for (String text : Files.readAllLines(trace)) {
            if (!text.isBlank() && !text.startsWith("#")) {
                assertDoesNotThrow(() -> apply(Line.parse(text)), trace.getFileName() + ": " + text);
            }
        }
    }

    private void apply(Line line) {
        if (!line.verb.equals("expect")) {
            runUntil(line.millis);
            assertEquals(List.of(), sent, "unexpected requests");
        }
        Send request = requests.get(line.subject);
        switch (line.verb) {
            case "start" -> {
                ttlMillis = line.number("ttl", 0);
                core = newCore(routes("host", line.number("addresses", 0)), ttlMillis * MILLISECOND);
            }
            case "acquire" -> acquire(line.subject, line.number("max_suspend", 0) * MILLISECOND);
            case "try" -> core.acquire(request(line.subject, 0, 0), this::onGrant, error -> {});
            case "cancel" -> acquires.get(line.subject).withdraw();
            case "release" -> grants.get(line.subject).release(confirmed -> {}, lost -> {});
            case "check" -> assertEquals(line.string("state"), state(grants.get(line.subject)));
            case "expect" -> expect(line);
            case "reply" -> {
                core.onWindow(request.connection(), line.number("window", 0));
                String body = Json.encode(reply(request, line));
                if (line.string("more").equals("true")) {
                    core.onQueued(request.connection(), request.id(), Json.parse(body));
                } else {
                    respond(request, 200, body);
                }
            }
            case "hint" -> core.onHint(request.connection(), (String) request.body().get("session_id"));
            case "fail" -> respond(request, (int) line.number("status", 0), Json.encode(Map.of("error", error(line))));
            case "break" -> reset(request);
            default -> assertEquals("end", line.verb);
        }
        step();
    }

    private static Request request(String name, long timeout, long maxSuspend) {
        return new Request(name, Map.of("name", name), 0, timeout, 0, Core.FOREVER, maxSuspend, false);
    }

    private void acquire(String name, long maxSuspend) {
        acquires.put(name, core.acquire(request(name, Core.FOREVER, maxSuspend), this::onGrant, error -> {
            throw error;
        }));
    }

    private void onGrant(Hold granted) {
        grants.put(granted.name(), granted);
        granted.listen(new Hold.Listener() {
            @Override
            public void suspect() {
                warnedDeadlines.put(granted, granted.deadline);
            }
        });
    }

    private String state(Hold granted) {
        if (granted == null) {
            return "pending";
        } else if (granted.cause() != null) {
            return granted.suspended() ? "suspended" : "lost";
        }
        return warnedDeadlines.getOrDefault(granted, 0L) == granted.deadline ? "suspect" : "held";
    }

    private void expect(Line line) {
        long earliest = (line.millis - TOLERANCE_MILLIS) * MILLISECOND;
        long latest = (line.millis + line.number("within", TOLERANCE_MILLIS)) * MILLISECOND;
        while (find(line).isEmpty() && core.nextTimer() <= latest) {
            now = core.nextTimer();
            step();
        }
        Send send = find(line).orElseThrow(() -> new AssertionError("the client sent only " + sent));
        long at = sentAt.get(send.id());
        assertTrue(earliest <= at && at <= latest, "it was sent at " + at / MILLISECOND);
        Map<String, Object> fields = new HashMap<>(send.body());
        fields.put("fail_fast", send.failFast());
        for (String key : List.of("fail_fast", "first_attempt", "seq", "first_incomplete_seq", "wait_ms")) {
            if (line.arguments.containsKey(key)) {
                assertEquals(line.string(key), fields.getOrDefault(key, false).toString(), key);
            }
        }
        sent.remove(send);
        requests.put(line.subject, send);
    }

    private Optional<Send> find(Line line) {
        return sent.stream()
                .filter(send -> gateway(send) == line.number("gateway", -1))
                .filter(send -> send.method().equals(line.string("method")))
                .filter(send -> send.body().getOrDefault("name", "").equals(line.string("name")))
                .filter(send -> Set.copyOf(line.list("tags")).equals(listed(send)))
                .filter(send -> Set.copyOf(line.list("holds")).equals(Set.copyOf(named(send))))
                .findFirst();
    }

    private static Set<?> listed(Send send) {
        return tags(send) == null ? Set.of() : tags(send).keySet();
    }

    private static List<String> named(Send send) {
        return Json.parse(Json.encode(send.body())).list("holds").stream().map(ref -> ref.string("name")).toList();
    }

    private Map<String, Object> reply(Send request, Line line) {
        Map<String, String> status = line.string("held").isEmpty()
                ? Map.of("state", "unknown")
                : Map.of("state", "held", "tag", line.string("held"));
        return switch (request.method()) {
            case "OpenSession" -> Map.of("session_id", "s", "ttl_ms", ttlMillis);
            case "Acquire" -> Map.of(
                    line.string("queued").equals("true") ? "queued" : "granted", true,
                    "token", ++lastToken,
                    "tag", line.string("tag"),
                    "lease_for_ms", line.number("lease", ttlMillis));
            case "KeepAlive" -> Map.of(
                    "lease_for_ms", ttlMillis,
                    "renewed_tags", line.list("renewed"),
                    "changed_tags", line.list("changed").stream().map(tag -> Map.of("tag", tag)).toList(),
                    "holds", Collections.nCopies(named(request).size(), status));
            default -> Map.of("released", true);
        };
    }

    private static Map<String, Object> error(Line line) {
        return Map.of(
                "code", line.number("status", 0) == 429 ? "RESOURCE_EXHAUSTED" : "UNAVAILABLE",
                "reason", line.string("reason"),
                "shard", line.number("shard", 0),
                "retry_after_ms", line.number("retry_after", 0));
    }
}
