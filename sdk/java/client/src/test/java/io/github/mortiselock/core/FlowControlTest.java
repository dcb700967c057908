package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.SECOND;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;

import io.github.mortiselock.core.Effect.Send;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Covers what the traces cannot express: errors, the end of a connection, and fast locks. */
class FlowControlTest extends CoreHarness {
    /** Lets the gateway set a window, and returns the request whose reply did so. */
    private Send setWindow(long window) {
        describe(1);
        Send request = take("Describe");
        core.onWindow(request.connection(), window);
        respond(request, 200, "{}");
        return request;
    }

    private void describe(int calls) {
        IntStream.range(0, calls).forEach(i -> core.read("Describe", Map.of(), json -> {}, error -> {}));
        step();
    }

    private void acquire(long fastTtl, long timeout) {
        Request request = new Request("job", Map.of(), fastTtl, timeout, 0, Core.FOREVER, 0, false);
        core.acquire(request, granted -> hold = granted, error -> failure = error);
        step();
    }

    @ParameterizedTest
    @ValueSource(longs = {0, SECOND})
    void acquireThatTimesOutUnderAWindowOfOneNamesTheOverload(long fastTtl) {
        setWindow(1);
        start("first");
        acquire(fastTtl, SECOND);
        runUntil(999);
        assertNull(failure);
        runUntil(1000);
        assertEquals(List.of("OVERLOADED", 1L), List.of(failure.reason(), count("Acquire")));
    }

    @ParameterizedTest
    @ValueSource(longs = {0, SECOND})
    void tryFailsUnderAWindowOfOneOnlyBehindOtherNewWork(long fastTtl) {
        setWindow(1);
        start("first");
        acquire(fastTtl, 0);
        assertNull(failure);
        acquire(fastTtl, 0);
        assertEquals("OVERLOADED", failure.reason());
    }

    @Test
    void abandonedAttemptKeepsTheOnlySlotUntilItsReply() {
        setWindow(1);
        start("abandoned").withdraw();
        Send abandoned = take("Acquire");
        start("next");
        runUntil(9000);
        assertEquals(List.of(), sent);
        reject(abandoned, 429, "QUOTA_EXCEEDED");
        assertEquals("next", take("Acquire").body().get("name"));
    }

    @Test
    void clientLeavesAGatewayThatFallsSilentUnderAWindowOfOne() {
        setWindow(1);
        start("job");
        sent.clear();
        runUntil(10_100);
        assertEquals(1, gateway(take("Acquire")));
    }

    @Test
    void windowEndsWithItsConnection() {
        Send old = setWindow(100);
        reset(old);
        core.onWindow(old.connection(), 100);
        describe(10);
        assertEquals(4, count("Describe"));
    }

    @Test
    void extensionsNeedNoSlot() {
        setWindow(1);
        acquire(10 * SECOND, 0);
        respond(take("Acquire"), 200, GRANT);
        describe(2);
        runUntil(3400);
        assertEquals(List.of(1L, 1L), List.of(count("Describe"), count("Extend")));
    }
}
