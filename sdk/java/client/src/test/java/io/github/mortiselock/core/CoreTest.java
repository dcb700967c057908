package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static io.github.mortiselock.core.Loop.SECOND;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.LockHeldException;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.UnavailableException;
import io.github.mortiselock.core.Effect.Send;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

class CoreTest extends CoreHarness {
    @Test
    void leaseCountsFromTheSend() {
        start(0, Core.FOREVER);
        runUntil(900);
        respond(take("Acquire"), 200, GRANT);
        assertEquals((9700 - 25 - 900) * MILLISECOND, hold.remaining());
    }

    @Test
    void renewalThatArrivesAfterAPauseDoesNotReviveTheHold() {
        lock();
        runUntil(3400);
        Send keepAlive = take("KeepAlive");
        now = 9700 * MILLISECOND;
        step();
        confirm(keepAlive, "a");
        assertEquals(LossReason.DEADLINE, hold.cause().lossReason());
        assertEquals(7L, take("Release").body().get("token"));
    }

    @Test
    void lateRenewalsAreLoggedOncePerOutage() {
        start(0, Core.FOREVER);
        respond(take("Acquire"), 200, GRANT.replace('7', '6'));
        lock();
        runUntil(8000);
        var warnings = others.stream().filter(e -> e instanceof Effect.Log log && log.message().contains("are late"));
        assertEquals(1, warnings.count());
    }

    @Test
    void staleGrantIsRequestedAgain() {
        start(0, Core.FOREVER);
        Send first = take("Acquire");
        respond(first, 200, "{'granted':true,'token':7,'lease_for_ms':3000,'tag':'a'}");
        assertNull(hold);
        assertEquals(List.of(1L, 2L), numbers(take("Acquire")));
        runUntil(3400);
        confirm(take("KeepAlive"), "a");
        runUntil(6700);
        assertEquals(Map.of("a", 1L), tags(take("KeepAlive")));
    }

    @Test
    void persistentlyStaleGrantIsPassedOnAndTheWaitContinues() {
        start(0, Core.FOREVER);
        for (long millis = 0; millis <= 10_000; millis += 1000) {
            runUntil(millis);
            respond(take("Acquire"), 200, GRANT.replace("10000", "3000"));
        }
        assertNull(failure);
        assertEquals(1L, take("Cancel").body().get("seq"));
        assertTrue(others.stream().anyMatch(e -> e instanceof Effect.Log log && log.message().contains("the TTL")));
        respond(take("Acquire"), 200, GRANT);
        assertEquals(2, hold.seq);
    }

    @Test
    void lateAcquireIsAlsoSentToTheNextGatewayAndTheFirstResponseWins() {
        start(0, Core.FOREVER);
        runUntil(3100);
        Send first = take("Acquire");
        Send second = take("Acquire");
        assertEquals(List.of(B, numbers(first)), List.of(second.route(), numbers(second)));
        respond(first, 200, GRANT);
        reject(second, 400, "HOLD_ENDED");
        assertTrue(hold.remaining() > 0 && sent.isEmpty());
    }

    @Test
    void warnsOncePerEpisodeAndReportsADenial() {
        lock();
        List<Long> warnings = new ArrayList<>();
        hold.listen(new Hold.Listener() {
            @Override
            public void suspect() {
                warnings.add(now / MILLISECOND);
            }
        });
        runUntil(3400);
        reject(take("KeepAlive"), 401, "CREDENTIAL_REVOKED");
        runUntil(5000);
        reject(take("KeepAlive"), 503, "NO_LEADER");
        runUntil(10_000);
        assertEquals(List.of(7175L), warnings);
        assertEquals(LossReason.DENIED, hold.cause().lossReason());
    }

    @Test
    void maximumHoldReleasesAfterTheLockDelay() {
        start(2 * SECOND, SECOND);
        respond(take("Acquire"), 200, GRANT);
        respond(take("Acquire"), 200, GRANT);
        runUntil(2999);
        assertEquals(LossReason.MAX_HOLD, hold.cause().lossReason());
        assertEquals(0, count("Release"));
        runUntil(3000);
        assertEquals(1, count("Release"));
    }

    @Test
    void grantWithAMinimumHoldIsReturnedAfterItsConfirmation() {
        Request request = new Request("job", Map.of("name", "job", "min_hold_ms", 1L), 0, 0, 0, Core.FOREVER, 0, false);
        core.acquire(request, granted -> hold = granted, error -> failure = error);
        step();
        respond(take("OpenSession"), 200, "{'session_id':'s'}");
        respond(take("Acquire"), 200, GRANT.replace('7', '6'));
        reject(take("Acquire"), 400, "STALE_REQUEST");
        Send second = take("Acquire");
        assertEquals(true, second.body().get("provisional"));
        assertNull(second.body().get("token"));
        respond(second, 200, GRANT);
        assertNull(hold);
        Send confirmation = take("Acquire");
        assertEquals(List.of(2L, 7L), List.of(confirmation.body().get("seq"), confirmation.body().get("token")));
        respond(confirmation, 200, GRANT);
        assertEquals(7L, hold.token());
    }

    @Test
    void grantThatWasNeverSeenIsCancelled() {
        Core.Operation operation = start(0, Core.FOREVER);
        respond(take("Acquire"), 200, GRANT);
        operation.withdraw();
        step();
        assertEquals(List.of(1L, 0L), List.of(count("Cancel"), count("Release")));
    }

    @Test
    void busyClientNamesNoHolds() {
        List<Hold> held = new ArrayList<>();
        for (int i = 0; i < 2000; i++) {
            held.add(lock("job" + i, i % 2 == 0 ? "a" : "b"));
        }
        List<Object> checksums = new ArrayList<>();
        for (int round = 1; round <= 3; round++) {
            runUntil(round * 3334);
            Send keepAlive = take("KeepAlive");
            release(lock("short", "a"));
            confirm(keepAlive, "a", "b");
            assertEquals(Set.of("session_id", "tags", "checksum_below"), keepAlive.body().keySet());
            checksums.add(List.of(keepAlive.body().get("checksum_below"), tags(keepAlive)));
        }
        Map<String, Long> sums = Map.of("a", 1_000_000L, "b", 1_001_000L);
        assertEquals(
                List.of(List.of(0L, Map.of("a", 0L, "b", 0L)), List.of(2001L, sums), List.of(2002L, sums)), checksums);
        assertTrue(sent.isEmpty() && held.stream().allMatch(h -> renewedAt(9999, h)));
    }

    @Test
    void renewalExtendsAGrantThatArrivesWhileItIsInFlight() {
        lock("early", "a");
        start("slow");
        Send acquire = take("Acquire");
        runUntil(3334);
        Send keepAlive = take("KeepAlive");
        respond(acquire, 200, GRANT);
        assertTrue(hold.name().equals("slow") && renewedAt(0, hold));
        confirm(keepAlive, "a");
        assertTrue(renewedAt(3333, hold));
    }

    @Test
    void changedTagNamesOnlyTheAffectedHolds() {
        Hold kept = lock("kept", "a");
        Hold forced = lock("forced", "a");
        Hold moved = lock("moved", "b");
        Hold late = lock("late", "b");
        runUntil(3334);
        respond(take("KeepAlive"), 200, "{'lease_for_ms':10000,'changed_tags':["
                + "{'tag':'a','next_tag':'c','affected':[2,99]},{'tag':'b','next_tag':'','affected':[]}]}");
        Send named = take("KeepAlive");
        assertEquals(3, holds(named).size());
        assertTrue(renewedAt(3333, kept) && renewedAt(0, forced) && renewedAt(0, moved));
        respond(named, 200, "{'lease_for_ms':10000,'holds':["
                + "{'state':'lost','reason':'forced'},{'state':'held','tag':'d'},{'state':'unknown'}]}");
        assertEquals(LossReason.FORCED, forced.cause().lossReason());
        assertTrue(renewedAt(3334, moved) && renewedAt(0, late));
        runUntil(4446);
        Send retry = take("KeepAlive");
        assertEquals(List.of(Map.of("name", "late", "token", 7L)), holds(retry));
        respond(retry, 200, "{'lease_for_ms':10000,'holds':[{'state':'held','tag':'e'}]}");
        runUntil(6667);
        assertEquals(Set.of("c", "d", "e"), tags(take("KeepAlive")).keySet());
        assertEquals(0, count("KeepAlive"));
    }

    @Test
    void affectedHoldsAreNamedInBatches() {
        for (int i = 0; i < 3000; i++) {
            lock(i + "x".repeat(500), "a");
        }
        runUntil(3334);
        respond(take("KeepAlive"), 200, "{'lease_for_ms':10000,'changed_tags':[{'tag':'a'}]}");
        assertEquals(2, sent.size());
        assertEquals(3000, sent.stream().mapToInt(send -> holds(send).size()).sum());
        assertTrue(sent.stream().allMatch(send -> Json.encode(send.body()).length() <= 1 << 20));
    }

    @Test
    void watermarkPassesAQueuedAcquireButNotAnUnansweredOne() {
        start("wait");
        respond(take("Acquire"), 200, "{'queued':true,'tag':'w'}");
        assertEquals(List.of(1L, 2L), numbers(take("Acquire")));
        Core.Operation silent = start("silent");
        Send unanswered = take("Acquire");
        assertEquals(List.of(2L, 2L), numbers(unanswered));
        release(lock("short", "a"));
        start("short");
        Send fourth = take("Acquire");
        assertEquals(List.of(4L, 2L), numbers(fourth));
        respond(fourth, 200, GRANT);
        silent.withdraw();
        start("later");
        assertEquals(List.of(5L, 5L), numbers(take("Acquire")));
        respond(unanswered, 200, GRANT);
        assertEquals(List.of(2L, 5L), numbers(take("Cancel")));
    }

    @Test
    void waitIsRenewedByTagAndNeverNamed() {
        start("wait");
        respond(take("Acquire"), 200, "{'queued':true,'tag':'w'}");
        Send poll = take("Acquire");
        runUntil(3334);
        respond(take("KeepAlive"), 200, "{'lease_for_ms':10000,'changed_tags':[{'tag':'w'}]}");
        respond(poll, 200, "{'queued':true,'tag':'x'}");
        runUntil(6667);
        Send keepAlive = take("KeepAlive");
        assertEquals(Map.of("x", 1L), tags(keepAlive));
        confirm(keepAlive, "x");
        runUntil(10_000);
        assertEquals(Map.of("x", 1L), tags(take("KeepAlive")));
        assertEquals(0, count("KeepAlive"));
    }

    @Test
    void tagsOfShortHoldsAreRenewedOnceAndAnUnusedSessionCloses() {
        for (int round = 1; round <= 6; round++) {
            String tag = "t" + round;
            release(lock("job", tag));
            runUntil(round * 3334);
            Send keepAlive = take("KeepAlive");
            assertEquals(Map.of(tag, 0L), tags(keepAlive));
            confirm(keepAlive, tag);
        }
        runUntil(29_000);
        assertTrue(sent.isEmpty());
        runUntil(30_000);
        assertEquals(List.of("job"), take("CloseSession").body().get("names"));
    }

    @Test
    void lostHoldsAreReleasedWithinTheWindow() {
        LongStream.range(0, 20).forEach(i -> lock("job" + i, "a"));
        runUntil(9700);
        assertEquals(4, count("Release"));
    }

    @Test
    void listingsTakeNoSlotsAndBothTiersShareTheWindow() {
        for (int i = 0; i < 10; i++) {
            core.read("List", Map.of(), json -> {}, error -> {});
            core.read("Describe", Map.of("tier", "fast"), json -> {}, error -> {});
            start("job" + i);
        }
        assertEquals(List.of(10L, 2L, 2L), List.of(count("List"), count("Describe"), count("Acquire")));
    }

    @Test
    void fastTryEndsWithoutACancelIfTheBackendIsDown() {
        core.acquire(new Request("job", Map.of(), SECOND, 0, 0, Core.FOREVER, 0, false), h -> {}, e -> failure = e);
        step();
        respond(take("Acquire"), 503, "{'error':{'code':'X','reason':'FAST_BACKEND','retry_after_ms':100}}");
        assertEquals("FAST_BACKEND", failure.reason());
        runUntil(1000);
        assertEquals(List.of(), sent);
    }

    @Test
    void fastWaitKeepsItsToken() {
        core.acquire(new Request("job", Map.of(), SECOND, Core.FOREVER, 0, Core.FOREVER, 0, false), h -> {}, e -> {});
        step();
        Send first = take("Acquire");
        respond(first, 200, "{}");
        assertEquals((long) first.body().get("token"), take("Acquire").body().get("token"));
    }

    @Test
    void fastAcquireIsCancelledByReleasingItsToken() {
        Request request = new Request("job", Map.of(), SECOND, 0, 0, Core.FOREVER, 0, false);
        Core.Operation acquire = core.acquire(request, granted -> {}, error -> {});
        step();
        Object token = take("Acquire").body().get("token");
        acquire.withdraw();
        step();
        assertEquals(Map.of("name", "job", "token", token, "tier", "fast"), take("Release").body());
        assertEquals(List.of(), sent);
    }

    @Test
    void abandonedFastAcquireIsReleasedAgainIfALateAttemptMayHold() {
        for (boolean blocks : List.of(false, true)) {
            assertEquals(1, releasesAfterLateReply(blocks, 200, "{'granted':true}"));
            assertEquals(1, releasesAfterLateReply(blocks, 499, "{'error':{'code':'X','reason':'CANCELLED'}}"));
            assertEquals(0, releasesAfterLateReply(blocks, 200, "{'granted':false}"));
            assertEquals(0, releasesAfterLateReply(blocks, 429, "{'error':{'code':'X','reason':'LIMIT_REACHED'}}"));
        }
    }

    private long releasesAfterLateReply(boolean blocks, int status, String reply) {
        core = newCore(List.of(A), 10 * SECOND);
        sent.clear();
        others.clear();
        Request request = new Request("job", Map.of(), SECOND, Core.FOREVER, 0, Core.FOREVER, 0, false);
        Core.Operation acquire = core.acquire(request, granted -> {}, error -> {});
        step();
        if (blocks) {
            respond(take("Acquire"), 200, "{}");
        }
        Send late = take("Acquire");
        acquire.withdraw();
        step();
        assertEquals(blocks, others.contains(new Effect.Abort(late.connection(), late.id())));
        Send release = take("Release");
        reject(release, 400, "TOKEN_NOT_CURRENT");
        respond(late, status, reply);
        sent.forEach(send -> assertEquals(release.body(), send.body()));
        return count("Release");
    }

    @Test
    void lateGrantDoesNotReleaseAFastLockInUse() {
        Request request = new Request("job", Map.of(), 10 * SECOND, Core.FOREVER, 0, Core.FOREVER, 0, false);
        core.acquire(request, granted -> hold = granted, error -> {});
        runUntil(3200);
        Send late = take("Acquire");
        respond(take("Acquire"), 200, GRANT);
        respond(late, 200, GRANT);
        assertEquals(7, hold.token());
        assertEquals(0, count("Release"));
    }

    @Test
    void hintReachesARetiredSessionByItsEarlierToken() {
        lock();
        runUntil(3334);
        Send keepAlive = take("KeepAlive");
        respond(keepAlive, 200, "{'lease_for_ms':10000,'renewed_tags':['a'],'session_id':'next'}");
        core.usableSession().retired = true;
        core.onHint(keepAlive.connection(), "another");
        step();
        assertEquals(0, count("KeepAlive"));
        core.onHint(keepAlive.connection(), "s");
        step();
        assertEquals("next", take("KeepAlive").body().get("session_id"));
    }

    @Test
    void waitOutlastsAnyPushbackOfOpenSession() {
        Request request = new Request("job", Map.of(), 0, Core.FOREVER, 0, Core.FOREVER, 0, false);
        core.acquire(request, granted -> {}, error -> failure = error);
        step();
        respond(take("OpenSession"), 429, "{'error':{'code':'X','reason':'LIMIT_REACHED','retry_after_ms':11000}}");
        runUntil(22_000);
        assertNull(failure);
        assertEquals(1, count("OpenSession"));
    }

    @Test
    void queuedAcquiresMoveToANewSessionWithoutBeingSent() {
        LongStream.range(0, 10).forEach(i -> start("job" + i));
        Send first = take("Acquire");
        sent.clear();
        reject(first, 400, "SESSION_ENDED");
        respond(take("Cancel"), 200, "{}"); // it has taken the free slot
        assertEquals(0, count("Acquire"));
        respond(take("OpenSession"), 200, "{'session_id':'next'}");
        assertEquals("next", take("Acquire").body().get("session_id"));
        assertNull(failure);
    }

    @Test
    void queuedCallerLearnsOfTheOverloadAndKeepsTheSessionOpen() {
        LongStream.range(0, 4).forEach(i -> start("job" + i));
        while (!sent.isEmpty()) {
            respond(take("Acquire"), 429, "{'error':{'code':'X','reason':'OVERLOADED','retry_after_ms':30000}}");
        }
        core.acquire(new Request("job", Map.of(), 0, SECOND, 0, Core.FOREVER, 0, false), h -> {}, e -> failure = e);
        runUntil(30_400);
        assertEquals("OVERLOADED", failure.reason());
        assertEquals(List.of(4L, 0L), List.of(count("Acquire"), count("OpenSession")));
    }

    @Test
    void onlyUnknownOrphansAreCancelledAFewAtATime() {
        lock("kept", "a");
        Hold released = lock("released", "a");
        runUntil(3400);
        Send keepAlive = take("KeepAlive");
        release(released);
        release(lock("short", "a"));
        List<Long> unknown = LongStream.range(100, 120).boxed().toList();
        var orphans = Stream.concat(Stream.of(1L, 2L, 3L), unknown.stream()).map(s -> Map.of("name", "x", "seq", s));
        respond(keepAlive, 200, Json.encode(Map.of("orphans", orphans.toList())));
        assertEquals(8, count("Cancel"), "a backlog has eight slots");
        List<Object> cancelled = new ArrayList<>();
        while (count("Cancel") > 0) {
            Send cancel = take("Cancel");
            cancelled.add(cancel.body().get("seq"));
            respond(cancel, 200, "{}");
        }
        assertEquals(unknown, cancelled);
    }

    @Test
    void endedAcquireTakesANewSeq() {
        start("job");
        for (String reason : List.of("HOLD_ENDED", "STALE_REQUEST", "CANCELLED")) {
            reject(take("Acquire"), 409, reason);
        }
        reject(take("Acquire"), 499, "CANCELLED");
        runUntil(100);
        assertEquals(List.of(4L, 4L), numbers(take("Acquire")));
    }

    @Test
    void endedSessionIsReplacedAndRenewedUntilItsLastHoldEnds() {
        Hold old = lock("old", "a");
        start("job");
        reject(take("Acquire"), 400, "SESSION_ENDED");
        respond(take("OpenSession"), 200, "{'session_id':'next'}");
        assertEquals("next", take("Acquire").body().get("session_id"));
        runUntil(3334);
        confirm(take("KeepAlive"), "a");
        assertTrue(renewedAt(3333, old));
        release(old);
        runUntil(6667);
        assertEquals("s", take("CloseSession").body().get("session_id"));
    }

    @Test
    void sessionThatNeverWorkedFailsOnlyOneAcquire() {
        start("job");
        reject(take("Acquire"), 400, "SESSION_INVALID");
        assertEquals("SESSION_INVALID", failure.reason());
        assertEquals(0, count("OpenSession"));
        core.acquire(new Request("job", Map.of(), 0, Core.FOREVER, 0, Core.FOREVER, 0, false), h -> {}, e -> {});
        step();
        assertEquals(1, count("OpenSession"));
    }

    @Test
    void closeListsTagsAndTheNamesOfTheLatestAndTheUnansweredAcquires() {
        lock("first", "a");
        lock("second", "a");
        release(lock("latest", "b"));
        start("silent");
        Object nonce = take("Acquire").body().get("nonce");
        core.close(held -> false);
        step();
        List<String> names = List.of("latest", "silent");
        assertEquals(
                Map.of("session_id", "s", "tags", List.of("a", "b"), "names", names, "nonce", nonce),
                take("CloseSession").body());
        assertEquals(0, count("CloseSession"));
    }

    @Test
    void clientThatHasNeverConnectedWaitsAndWarns() {
        Request request = new Request("job", Map.of(), 0, Core.FOREVER, 0, Core.FOREVER, 0, false);
        core.acquire(request, granted -> {}, error -> failure = error);
        step();
        runUntil(60_000);
        assertNull(failure);
        var warnings = others.stream().filter(e -> e instanceof Effect.Log log && log.message().contains("retrying:"));
        assertEquals(2, warnings.count());
    }

    @Test
    void limitEndsAnAcquireInEveryPhase() {
        Request request = new Request("job", Map.of(), 0, SECOND, SECOND, Core.FOREVER, 0, false);
        List<Runnable> phases = List.of(
                () -> {},
                () -> respond(take("OpenSession"), 200, "{'session_id':'s'}"),
                () -> respond(sent.get(sent.size() - 1), 200, GRANT), // which is provisional
                () -> respond(sent.get(sent.size() - 1), 200, "{'queued':true,'tag':'a'}"));
        for (int i = 0; i < phases.size(); i++) {
            failure = null;
            core.acquire(request, granted -> {}, error -> failure = error);
            step();
            phases.get(i).run();
            runUntil(i * 1000 + 999);
            assertNull(failure);
            runUntil(i * 1000 + 1000);
            Class<?> expected = i == 3 ? LockHeldException.class : UnavailableException.class;
            assertInstanceOf(expected, failure);
            assertEquals(Math.max(i - 1, 0), count("Cancel"), "only an acquire that has had a reply is cancelled");
        }
    }

    @Test
    void closeEndsWithinTheRequestTimeout() {
        lock();
        start(0, Core.FOREVER);
        core.close(held -> false);
        step();
        assertEquals(LossReason.CLOSED, hold.cause().lossReason());
        assertEquals("CLIENT_CLOSED", failure.reason());
        runUntil(10_000);
        assertTrue(core.finished() && count("CloseSession") > 1);
    }

    @Test
    void jsonRoundTripsAndRejectsOtherText() {
        String text = "\"\\\n\u0001 clé 🔒";
        Json json = Json.parse(Json.encode(Map.of("s", text, "l", List.of(Map.of("n", (1L << 53) - 1)))));
        assertEquals(text, json.string("s"));
        assertEquals((1L << 53) - 1, json.list("l").get(0).number("n"));
        for (String bad : List.of("", "[]", "<html>", "{\"a\":", "{\"a\":\"\\x\"}", "{} {}", "[".repeat(100_000))) {
            assertThrows(IllegalArgumentException.class, () -> Json.parse(bad));
        }
    }
}
