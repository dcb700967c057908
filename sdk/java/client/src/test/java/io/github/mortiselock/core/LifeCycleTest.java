package io.github.mortiselock.core;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.LockLostException;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.UnavailableException;
import io.github.mortiselock.core.Effect.Send;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class LifeCycleTest extends CoreHarness {
    @Test
    void closedCoreRenewsAHoldUntilItsRelease() {
        Hold held = lock("held", "a");
        start("wait");
        core.close(inUse -> true);
        step();
        assertEquals("CLIENT_CLOSED", failure.reason());
        assertFalse(core.settled());
        respond(take("Cancel"), 200, "{}");
        assertTrue(core.settled());
        for (int round = 1; round <= 6; round++) {
            runUntil(round * 3334);
            confirm(take("KeepAlive"), "a");
        }
        assertEquals(LossReason.CLOSED, held.cause().lossReason());
        assertTrue(count("CloseSession") == 0 && !core.finished());
        release(held);
        runUntil(7 * 3334);
        respond(take("CloseSession"), 200, "{}");
        assertTrue(core.finished());
    }

    @ParameterizedTest
    @CsvSource({
        "1000, 0, 1000, false", // the maximum hold
        "99000, 0, 9675, false", // the deadline
        "99000, 60, 9675, false", // a suspension
        "99000, 60, 9675, true",
    })
    void closeAndReleaseKeepTheLockDelayOfAnInterruptedHold(long maxHold, long maxSuspend, long at, boolean inUse) {
        Request request = new Request("job", Map.of(), 0, Core.FOREVER, 8 * Loop.SECOND, maxHold * Loop.MILLISECOND,
                maxSuspend * Loop.SECOND, false);
        core.acquire(request, granted -> hold = granted, error -> {});
        step();
        respond(take("OpenSession"), 200, "{'session_id':'s'}");
        respond(take("Acquire"), 200, GRANT);
        respond(take("Acquire"), 200, GRANT);
        runUntil(at);
        core.close(held -> inUse);
        hold.release(confirmed -> {}, lost -> failure = lost);
        runUntil(at + 7999);
        assertInstanceOf(LockLostException.class, failure);
        assertEquals(0, count("Release") + count("Cancel") + count("CloseSession"));
        runUntil(at + 60_000);
        assertTrue(core.finished());
    }

    @Test
    void resetAnswersEveryCallerAndFreesNoLock() {
        Hold held = lock("held", "a");
        List<Boolean> confirmations = new ArrayList<>();
        lock("released", "a").release(confirmations::add, lost -> {});
        start("wait");
        sent.clear();
        core.reset();
        runUntil(60_000);
        assertEquals(LossReason.FAULT, held.cause().lossReason());
        assertInstanceOf(UnavailableException.class, failure);
        assertEquals(List.of(false), confirmations);
        assertEquals(List.of(), sent);
        assertNull(lock("next", "b").cause());
    }

    @Test
    void failureReplacesTheConnectionsOfItsGateway() {
        runUntil(1);
        core.read("Describe", Map.of(), json -> {}, error -> {});
        step();
        Send describe = take("Describe");
        reset(describe);
        assertTrue(others.contains(new Effect.Disconnect(describe.connection())));
    }

    @Test
    void errorHasTheOutcomeAtEachRoute() {
        core.acquire(new Request("job", Map.of(), 0, 0, 0, Core.FOREVER, 0, false), h -> {}, error -> failure = error);
        step();
        core.onDisconnected(take("OpenSession").connection(), new UnavailableException("refused at a"));
        runUntil(10_000);
        assertEquals("refused at a; OpenSession at http://b timed out", failure.getMessage());
    }
}
