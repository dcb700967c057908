package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static io.github.mortiselock.core.Loop.SECOND;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.UnavailableException;
import io.github.mortiselock.core.Effect.Send;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import org.junit.jupiter.api.Test;

/** Drives the core on virtual time, with a TTL of 10 s, through orders of events that real processes rarely produce. */
class CoreTest {
    private static final Route A = new Route(URI.create("http://a"), "a");
    private static final Route B = new Route(URI.create("http://b"), "b");
    private static final String GRANT = "{'granted':true,'token':7,'lease_for_ms':10000}";

    private final Core core =
            new Core(new Core.Config(List.of(A, B), "", "test", 10 * SECOND, 10 * SECOND), new Random(1));
    private final List<Send> sent = new ArrayList<>();
    private final List<Effect> others = new ArrayList<>();
    private long now;
    private Hold hold;
    private MortiseException failure;

    private void step() {
        core.advance(now);
        for (Effect effect; (effect = core.effects().poll()) != null; ) {
            if (effect instanceof Send send) {
                sent.add(send);
            } else if (effect instanceof Effect.Notify notify) {
                notify.task().run();
            } else {
                others.add(effect);
            }
        }
    }

    private void runUntil(long millis) {
        while (now < millis * MILLISECOND) {
            now = Math.min(core.nextTimer(), millis * MILLISECOND);
            step();
        }
    }

    /** Removes and returns the oldest request with a method. */
    private Send take(String method) {
        Send send = sent.stream().filter(s -> s.method().equals(method)).findFirst().orElseThrow();
        sent.remove(send);
        return send;
    }

    private long count(String method) {
        return sent.stream().filter(send -> send.method().equals(method)).count();
    }

    private void respond(Send send, int status, String body) {
        core.onResponse(send.id(), status, "cluster", Json.parse(body.replace('\'', '"')));
        step();
    }

    private void reject(Send send, int status, String reason) {
        respond(send, status, "{'error':{'code':'X','reason':'" + reason + "'}}");
    }

    private void confirm(Send keepAlive) {
        respond(keepAlive, 200, "{'renewed':true,'lease_for_ms':10000,'checksum':" + hold.digest + "}");
    }

    private Core.Operation start(long lockDelay, long maxHold) {
        Request request = new Request("job", Map.of("name", "job"), 0, Core.FOREVER, lockDelay, maxHold);
        Core.Operation operation = core.acquire(request, granted -> hold = granted, error -> failure = error);
        step();
        if (count("OpenSession") > 0) {
            respond(take("OpenSession"), 200, "{'session_id':'s'}");
        }
        return operation;
    }

    private void lock() {
        start(0, Core.FOREVER);
        respond(take("Acquire"), 200, GRANT);
    }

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
        confirm(keepAlive);
        assertEquals(LossReason.DEADLINE, hold.cause().lossReason());
        assertEquals(7L, take("Release").body().get("token"));
    }

    @Test
    void lateRenewalsAreLoggedOncePerOutage() {
        start(0, Core.FOREVER);
        respond(take("Acquire"), 200, GRANT.replace('7', '6'));
        lock();
        runUntil(6000);
        var warnings = others.stream().filter(e -> e instanceof Effect.Log log && log.message().contains("are late"));
        assertEquals(1, warnings.count());
    }

    @Test
    void staleGrantIsRequestedAgain() {
        start(0, Core.FOREVER);
        Send first = take("Acquire");
        respond(first, 200, "{'granted':true,'token':7,'lease_for_ms':3000}");
        assertNull(hold);
        assertEquals(first.body().get("request_id"), take("Acquire").body().get("request_id"));
    }

    @Test
    void lateRenewalIsRepeatedByNameAtTheNextGatewayWhichThenServesCalls() {
        lock();
        runUntil(4500);
        assertEquals(A, take("KeepAlive").route());
        Send second = take("KeepAlive");
        assertEquals(B, second.route());
        assertTrue(second.body().containsKey("holds") && others.contains(new Effect.Reconnect(A)));
        confirm(second);
        start(0, Core.FOREVER);
        assertEquals(B, take("Acquire").route());
    }

    @Test
    void refusedRenewalMovesOnAtOnceButDoesNotSpin() {
        lock();
        runUntil(3400);
        for (Route route : List.of(A, B)) {
            Send send = take("KeepAlive");
            assertEquals(route, send.route());
            core.onFailure(send.id(), new UnavailableException("refused"));
            step();
        }
        assertEquals(0, count("KeepAlive"));
    }

    @Test
    void lateAcquireIsAlsoSentToTheNextGatewayAndTheFirstResponseWins() {
        start(0, Core.FOREVER);
        runUntil(1100);
        Send first = take("Acquire");
        Send second = take("Acquire");
        assertEquals(List.of(B, first.body()), List.of(second.route(), second.body()));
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
        assertEquals(List.of(4675L), warnings);
        assertEquals(LossReason.DENIED, hold.cause().lossReason());
    }

    @Test
    void maximumHoldReleasesAfterTheLockDelay() {
        start(2 * SECOND, SECOND);
        respond(take("Acquire"), 200, GRANT);
        runUntil(2999);
        assertEquals(LossReason.MAX_HOLD, hold.cause().lossReason());
        assertEquals(0, count("Release"));
        runUntil(3000);
        assertEquals(1, count("Release"));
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
    void onlyUnknownOrphansAreCancelled() {
        lock();
        runUntil(3400);
        respond(take("KeepAlive"), 200, "{'renewed':true,'lease_for_ms':10000,'checksum':1}");
        Send named = take("KeepAlive");
        lock(); // this hold begins and ends while the KeepAlive is in flight
        hold.release(confirmed -> {}, lost -> {});
        step();
        respond(take("Release"), 200, "{}");
        respond(named, 200, "{'renewed':true,'lease_for_ms':10000,'holds':[{'state':'held'}],'orphans':["
                + "{'name':'job','request_id':'" + hold.requestId + "'},{'name':'other','request_id':'x'}]}");
        assertEquals("x", take("Cancel").body().get("request_id"));
        assertEquals(0, count("Cancel"));
    }

    @Test
    void endedSessionIsReplaced() {
        start(0, Core.FOREVER);
        Send first = take("Acquire");
        reject(first, 400, "SESSION_ENDED");
        respond(take("OpenSession"), 200, "{'session_id':'next'}");
        Send second = take("Acquire");
        assertEquals("next", second.body().get("session_id"));
        assertNotEquals(first.body().get("request_id"), second.body().get("request_id"));
    }

    @Test
    void clientThatHasNeverConnectedDoesNotWaitForever() {
        core.acquire(new Request("job", Map.of(), 0, Core.FOREVER, 0, Core.FOREVER), h -> {}, e -> failure = e);
        step();
        runUntil(10_000);
        assertInstanceOf(UnavailableException.class, failure);
    }

    @Test
    void closeEndsWithinTheRequestTimeout() {
        lock();
        start(0, Core.FOREVER);
        core.close();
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
