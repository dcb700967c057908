package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.core.Effect.Send;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Predicate;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Releases and cancels during an outage of their shard, while another hold keeps the session open (H9). */
class CleanupTest extends CoreHarness {
    private List<Object> orphans = List.of();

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
                    var body = Map.of("lease_for_ms", 10_000, "renewed_tags", List.of("a"), "orphans", orphans);
                    respond(send, 200, Json.encode(body));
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
    void repeatedCancelsAreBounded() {
        abandon(1100);
        assertEquals(1100, count("Cancel"));
        sent.clear();
        runUntil(3000);
        assertEquals(8, count("Cancel"));
        serveUntil(40_000, name -> false);
        assertEquals(1024 + 8, serveUntil(55_000, name -> true).size());
    }

    @Test
    void cancelOfAReportedOrphanOvertakesThoseOfAnUnavailableShard() {
        abandon(100);
        serveUntil(4000, name -> false);
        orphans = List.of(Map.of("name", "job99", "seq", 101));
        assertTrue(serveUntil(15_000, "job99"::equals).contains("job99"));
    }
}
