package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static org.junit.jupiter.api.Assertions.assertEquals;

import io.github.mortiselock.UnavailableException;
import io.github.mortiselock.core.Effect.Send;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.function.Predicate;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Releases and cancels during an outage of their shard, while another hold keeps the session open (H9). */
class CleanupTest extends CoreHarness {
    @BeforeEach
    void keepTheSessionOpen() {
        lock("kept", "a");
    }

    /** Serves the renewals, and the releases and cancels of the reachable locks. It returns the names of those. */
    private Set<Object> serveUntil(long millis, Predicate<Object> reachable) {
        Set<Object> ended = new HashSet<>();
        while (now < millis * MILLISECOND) {
            runUntil(now / MILLISECOND + 100);
            while (!sent.isEmpty()) {
                Send send = sent.remove(0);
                if (send.method().equals("KeepAlive")) {
                    confirm(send, "a");
                } else if (reachable.test(send.body().get("name"))) {
                    ended.add(send.body().get("name"));
                    respond(send, 200, "{}");
                }
            }
        }
        return ended;
    }

    private void abandon(int acquires) {
        for (int i = 0; i < acquires; i++) {
            start("job" + i).withdraw();
        }
        step();
    }

    @Test
    void releaseAndCancelArriveWithinATtlAfterALongOutage() {
        lock("released", "a").release(confirmed -> {}, lost -> {});
        start("cancelled").withdraw();
        serveUntil(40_000, name -> false);
        assertEquals(Set.of("released", "cancelled"), serveUntil(50_000, name -> true));
    }

    @Test
    void cancelsDoNotAccumulate() {
        abandon(1100);
        assertEquals(List.of(4L, 0L), List.of(count("Acquire"), count("Cancel")), "the window has four slots");
        serveUntil(40_000, name -> false);
        assertEquals(4, serveUntil(55_000, name -> true).size());
    }

    @Test
    void closeDoesNotWaitForTheReplyToAnAbandonedAcquire() {
        abandon(1);
        assertEquals(0, count("Cancel"));
        core.close(inUse -> true);
        step();
        assertEquals("job0", take("Cancel").body().get("name"));
    }

    @Test
    void acquireWhoseHandshakeFailedNeedsNoCancel() {
        core.transport.disconnect();
        handshakesSucceed = false;
        Core.Operation acquire = start("job");
        core.onDisconnected(take("Acquire").connection(), new UnavailableException("connection refused"));
        runUntil(100);
        core.onUpgraded(take("Acquire").connection(), "another cluster");
        acquire.withdraw();
        assertEquals(Set.of(), serveUntil(5000, name -> true));
    }
}
