package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static io.github.mortiselock.core.Loop.SECOND;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.LockLostException;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.core.Effect.Send;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

/** The holds are granted at time 0. Their deadline is at 9,675 ms, and their suspension ends at 106,675 ms. */
class SuspensionTest extends CoreHarness {
    private static final String ALL_AFFECTED = "{'lease_for_ms':10000,'changed_tags':[{'tag':'a'}]}";
    private static final String HELD = "{'lease_for_ms':10000,'holds':[{'state':'held','tag':'b'}]}";

    private final List<String> events = new ArrayList<>();

    private Hold lock(boolean continueFenced) {
        Request request = new Request("job", Map.of(), 0, Core.FOREVER, 0, Core.FOREVER, 100 * SECOND, continueFenced);
        core.acquire(request, granted -> hold = granted, error -> failure = error);
        step();
        if (count("OpenSession") > 0) {
            respond(take("OpenSession"), 200, "{'session_id':'s'}");
        }
        respond(take("Acquire"), 200, GRANT);
        hold.listen(new Hold.Listener() {
            @Override
            public void invalidated(LockLostException cause) {
                events.add(cause.lossReason() + " at " + now / MILLISECOND);
            }

            @Override
            public void suspended() {
                events.add("suspended");
            }

            @Override
            public void resumed() {
                events.add("resumed");
            }
        });
        return hold;
    }

    /** Returns the first renewal that is sent after a time. */
    private Send renewalAfter(long millis) {
        runUntil(millis);
        sent.clear();
        while (count("KeepAlive") == 0) {
            runUntil(now / MILLISECOND + 1);
        }
        return take("KeepAlive");
    }

    private List<String> logs(String prefix) {
        return others.stream()
                .flatMap(effect -> effect instanceof Effect.Log log ? Stream.of(log.message()) : Stream.empty())
                .filter(message -> message.startsWith(prefix))
                .toList();
    }

    @Test
    void holdResumesAndALaterSuspensionHasTheWholeTime() {
        lock(false);
        int period = hold.period();
        Send renewal = renewalAfter(49_000);
        assertEquals(Map.of("a", 1L), tags(renewal));
        assertTrue(hold.suspended() && hold.remaining() == 0 && hold.period() == 0);
        confirm(renewal, "a");
        assertTrue(hold.cause() == null && hold.period() > period);
        long deadline = hold.deadline / MILLISECOND;
        runUntil(200_000);
        assertEquals(
                List.of("SUSPENDED at 9675", "suspended", "resumed", "SUSPENDED at " + deadline, "suspended",
                        "DEADLINE at " + (deadline + 97_000)),
                events);
        assertEquals(7L, take("Release").body().get("token"));
        assertEquals(0, count("Cancel") + count("Acquire") + count("OpenSession"));
    }

    @Test
    void renewalsAndLogsDoNotGrowWithTheHolds() {
        for (int i = 0; i < 50; i++) {
            lock(false);
        }
        runUntil(20_500);
        sent.clear();
        runUntil(30_500);
        assertEquals(5, sent.size());
        confirm(renewalAfter(31_000), "a");
        runUntil(now / MILLISECOND + 2000);
        assertEquals(List.of("locks suspended: 50", "locks resumed: 50"), logs("locks"));
        assertEquals(List.of(), logs("the lock"));
    }

    @Test
    void earlyOrStaleRenewalDoesNotResumeButItsNextTagApplies() {
        lock(false);
        Send early = renewalAfter(8000);
        runUntil(9700);
        respond(early, 200, "{'lease_for_ms':10000,'changed_tags':[{'tag':'a','next_tag':'b'}]}");
        assertTrue(hold.suspended());
        Send stale = renewalAfter(12_000);
        assertEquals(Map.of("b", 1L), tags(stale));
        runUntil(now / MILLISECOND + 6400);
        confirm(stale, "b");
        runUntil(110_000);
        assertEquals(List.of("SUSPENDED at 9675", "suspended", "DEADLINE at 106675"), events);
    }

    @Test
    void changeLosesTheAffectedHoldsWithoutNamingThem() {
        Hold kept = lock(false);
        Hold affected = lock(false);
        respond(renewalAfter(20_000), 200,
                "{'lease_for_ms':10000,'changed_tags':[{'tag':'a','next_tag':'b','affected':[2]}]}");
        assertNull(kept.cause());
        assertEquals(LossReason.UNCONFIRMED, affected.cause().lossReason());
        assertEquals(2L, take("Release").body().get("seq"));
        assertTrue(sent.stream().allMatch(send -> holds(send) == null));
    }

    @Test
    void changeThatArrivesAfterAPauseLosesTheHold() {
        lock(true);
        Send renewal = renewalAfter(3000);
        now = 11 * SECOND;
        step();
        respond(renewal, 200, ALL_AFFECTED);
        assertEquals(List.of("suspended", "UNCONFIRMED at 11000"), events);
    }

    @Test
    void holdThatAwaitsNamingIsLostAtItsDeadline() {
        lock(false);
        respond(renewalAfter(3000), 200, ALL_AFFECTED);
        runUntil(10_000);
        assertEquals(List.of("DEADLINE at 9675"), events);
    }

    @Test
    void namingInFlightIsIgnoredDuringAndAfterASuspension() {
        lock(false);
        respond(renewalAfter(3000), 200, ALL_AFFECTED);
        Send first = take("KeepAlive");
        Send second = renewalAfter(7000);
        Send third = renewalAfter(8000);
        respond(first, 200, HELD);
        runUntil(13_100);
        respond(second, 200, HELD.replace("'b'", "'revived'"));
        assertTrue(hold.suspended());
        confirm(renewalAfter(13_100), "b");
        respond(third, 200, "{'holds':[{'state':'lost'}]}");
        assertEquals(List.of("SUSPENDED at 13009", "suspended", "resumed"), events);
    }

    @Test
    void holdOfAnOmittedTagIsNotNamedAfterAPauseBeyondItsDeadline() {
        lock(false);
        confirm(renewalAfter(3000));
        now = 11 * SECOND;
        step();
        assertTrue(hold.suspended() && sent.stream().allMatch(send -> holds(send) == null));
    }

    @Test
    void longPauseGoesStraightToTheLoss() {
        lock(false);
        now = 106_675 * MILLISECOND;
        step();
        assertEquals(List.of("DEADLINE at 106675"), events);
    }

    @Test
    void maximumHoldEndsASuspension() {
        lock(false).setMaxHold(30 * SECOND);
        runUntil(40_000);
        assertEquals(List.of("SUSPENDED at 9675", "suspended", "MAX_HOLD at 30000"), events);
    }

    @Test
    void releaseWhileSuspendedIsALossUnlessTheHoldContinuesFenced() {
        List<Hold> both = List.of(lock(false), lock(true));
        runUntil(12_000);
        List<Object> results = new ArrayList<>();
        both.forEach(held -> held.release(results::add, lost -> results.add(lost.lossReason())));
        step();
        assertEquals(List.of(LossReason.DEADLINE, false), results);
        List<Send> releases = List.of(take("Release"), take("Release"));
        assertEquals(List.of(1L, 2L), releases.stream().map(send -> send.body().get("seq")).sorted().toList());
    }

    @Test
    void fencedHoldStaysValidUntilItsLoss() {
        int period = lock(true).period();
        runUntil(9600);
        assertEquals(10 * SECOND, hold.remaining());
        confirm(renewalAfter(20_000), "a");
        assertFalse(hold.suspended());
        long end = hold.deadline / MILLISECOND + 97_000;
        runUntil(end - 2000);
        assertTrue(hold.suspended() && hold.period() == period && hold.remaining() / MILLISECOND == 2000);
        runUntil(end + 1);
        assertEquals(List.of("suspended", "resumed", "suspended", "DEADLINE at " + end), events);
    }
}
