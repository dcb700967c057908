package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.SECOND;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;

import io.github.mortiselock.LockHeldException;
import io.github.mortiselock.core.Effect.Send;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

/** Several acquires of one fast lock. */
class LineTest extends CoreHarness {
    private static final String BUSY = "{'granted':false,'holder':'holder'}";

    private void start(long timeout) {
        Request request = new Request("f", Map.of("name", "f"), 10 * SECOND, timeout, 0, Core.FOREVER, 0, false);
        core.acquire(request, granted -> hold = granted, error -> failure = error);
        step();
    }

    /** Starts an acquire, responds to its first attempt, and returns its token. */
    private Object acquire(long timeout, String response) {
        start(timeout);
        Send attempt = sent.removeLast();
        respond(attempt, 200, response);
        return attempt.body().get("token");
    }

    @Test
    void releaseIsFollowedByTheAttemptOfTheOldestWaiter() {
        acquire(0, GRANT);
        for (Object token : List.of(acquire(Core.FOREVER, BUSY), acquire(Core.FOREVER, BUSY))) {
            assertEquals(List.of(), sent);
            hold.release(_ -> {}, _ -> {});
            step();
            assertEquals(List.of("Release", "Acquire"), sent.stream().map(Send::method).toList());
            assertEquals(token, sent.getLast().body().get("token"));
            respond(take("Release"), 200, "{}");
            respond(take("Acquire"), 200, GRANT);
        }
        release(hold);
        assertEquals(Map.of(), core.lines);
    }

    @Test
    void handoversPauseForOtherClients() {
        acquire(0, GRANT);
        for (int i = 0; i < 4; i++) {
            acquire(Core.FOREVER, BUSY);
        }
        for (int i = 0; i < 4; i++) {
            runUntil(i * 1000);
            release(hold);
            runUntil(i * 1000 + 300);
            Send attempt = take("Acquire");
            assertEquals(i * SECOND + i % 2 * SECOND / 4, sentAt.get(attempt.id()));
            respond(attempt, 200, GRANT);
        }
    }

    @Test
    void newWaiterKeepsThePauseUnlessItsLimitIsShort() {
        acquire(0, GRANT);
        acquire(Core.FOREVER, BUSY);
        acquire(Core.FOREVER, BUSY);
        release(hold);
        runUntil(1000);
        respond(take("Acquire"), 200, GRANT);
        release(hold);
        start(Core.FOREVER);
        assertEquals(0, count("Acquire"));
        acquire(SECOND / 5, BUSY);
        runUntil(1300);
        assertEquals(2, count("Acquire"));
    }

    @Test
    void oneWaiterPollsTheLockOfAnotherClient() {
        Object first = acquire(2 * SECOND, BUSY);
        acquire(SECOND, BUSY);
        Object last = acquire(Core.FOREVER, BUSY);
        runUntil(1000);
        assertInstanceOf(LockHeldException.class, failure);
        assertEquals(first, take("Acquire").body().get("token"));
        assertEquals(0, count("Acquire"));
        runUntil(2000);
        assertEquals(last, take("Acquire").body().get("token"));
    }
}
