package io.github.mortiselock.core;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.LossReason;
import io.github.mortiselock.UnavailableException;
import io.github.mortiselock.core.Effect.Send;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.junit.jupiter.api.Test;

class LifeCycleTest extends CoreHarness {
    @Test
    void closedCoreRenewsAHoldUntilItsRelease() {
        Hold held = lock("held", "a");
        start("wait");
        core.close();
        step();
        assertEquals("CLIENT_CLOSED", failure.reason());
        assertFalse(core.settled());
        respond(take("Cancel"), 200, "{}");
        assertTrue(core.settled());
        for (int round = 1; round <= 6; round++) {
            runUntil(round * 3334);
            confirm(take("KeepAlive"), "a");
        }
        assertTrue(held.cause() == null && count("CloseSession") == 0 && !core.finished());
        release(held);
        runUntil(7 * 3334);
        respond(take("CloseSession"), 200, "{}");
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
    void failureReplacesTheConnectionsOfASilentRoute() {
        runUntil(1);
        core.read("Describe", Map.of(), json -> {}, error -> {});
        step();
        core.onFailure(take("Describe").id(), new UnavailableException("selector manager closed"));
        step();
        assertTrue(others.contains(new Effect.Reconnect(A)));
    }

    @Test
    void errorHasTheOutcomeAtEachRoute() {
        core.acquire(new Request("job", Map.of(), 0, 0, 0, Core.FOREVER, 0, false), h -> {}, error -> failure = error);
        step();
        core.onFailure(take("OpenSession").id(), new UnavailableException("refused at a"));
        runUntil(10_000);
        assertEquals("refused at a; OpenSession at http://b timed out", failure.getMessage());
    }

    /** Returns the seqs of the cancels that are sent up to a time. */
    private Set<Object> cancelsUntil(long millis) {
        sent.clear();
        runUntil(millis);
        Set<Object> seqs = new HashSet<>();
        sent.stream().filter(send -> send.method().equals("Cancel")).forEach(send -> seqs.add(send.body().get("seq")));
        return seqs;
    }

    @Test
    void cancelsOfAnOutageAreRepeatedAFewAtATimeAndGivenUp() {
        start("wait"); // keeps the session open
        for (int i = 0; i < 100; i++) {
            start("job").withdraw();
        }
        step();
        assertEquals(100, count("Cancel"));
        assertEquals(8, cancelsUntil(10_000).size());
        runUntil(20_000);
        assertEquals(Set.of(), cancelsUntil(60_000));
        core.closeNow();
        step();
        assertEquals(List.of("wait"), take("CloseSession").body().get("names"));
    }

    @Test
    void queuedCancelsCompleteAfterTheOutage() {
        for (int i = 0; i < 20; i++) {
            start("job").withdraw();
        }
        step();
        cancelsUntil(1000);
        Set<Object> cancelled = new HashSet<>();
        while (count("Cancel") > 0) {
            Send cancel = take("Cancel");
            cancelled.add(cancel.body().get("seq"));
            respond(cancel, 200, "{}");
        }
        assertEquals(20, cancelled.size());
    }
}
