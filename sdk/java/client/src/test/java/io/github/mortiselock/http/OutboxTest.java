package io.github.mortiselock.http;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;

import io.github.mortiselock.core.Effect;
import io.github.mortiselock.core.Json;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

class OutboxTest {
    private final Outbox outbox = new Outbox();
    private final List<Long> tooLarge = new ArrayList<>();

    private void add(long id, String method, int bytes) {
        outbox.add(new Effect.Send(1, id, null, method, Map.of("name", "é".repeat(bytes / 2)), false, ""));
    }

    private List<Long> take() {
        String message = new String(outbox.take(tooLarge::add), UTF_8);
        return Json.parseList(message).stream().map(request -> request.number("id")).toList();
    }

    @Test
    void renewalsOvertakeCallsAndMessagesAreSplitByBytes() {
        add(1, "Acquire", 40_000);
        add(2, "Acquire", 2 << 20);
        add(3, "Acquire", 40_000);
        add(4, "Acquire", 10);
        assertEquals(List.of(1L, 3L), take());
        add(5, "Extend", 10);
        add(6, "KeepAlive", 10);
        assertEquals(List.of(6L, 5L, 4L), take());
        assertEquals(List.of(2L), tooLarge);
    }

    @Test
    void keepAliveOvertakesABacklogOfExtensionsAndAnAbortedExtensionIsNotSent() {
        for (long id = 1; id <= 3; id++) {
            add(id, "Extend", 40_000);
        }
        add(4, "Extend", 0);
        assertEquals(List.of(1L, 2L), take());
        add(5, "KeepAlive", 0);
        outbox.abort(3);
        assertEquals(List.of(5L, 4L), take());
    }
}
