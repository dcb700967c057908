package io.github.mortiselock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import org.junit.jupiter.api.Test;

/** Tests every accessor and entry point of a grant in each state. DevClusterTest adds those of an outage. */
class GrantStatesTest extends ServerTest {
    /** What a grant must report. The reason is null if it is valid. A LossReason as a result means an exception. */
    record State(Grant grant, LossReason reason, boolean suspended, Object awaitResume, Object release) {
        void verify() throws Exception {
            String name = grant.name();
            boolean valid = reason == null;
            assertEquals(valid, grant.isValid(), name);
            assertEquals(valid, !grant.remaining().isZero(), name);
            assertEquals(valid, !grant.awaitEnd(Duration.ZERO), name);
            for (Runnable entry : List.<Runnable>of(grant::check, grant::beginScope, this::resetMaxHold)) {
                assertEquals(reason, outcome(Executors.callable(entry)), name);
            }
            assertEquals(suspended, grant.isSuspended(), name); // also shows that no entry point has ended the hold
            assertEquals(awaitResume, outcome(() -> grant.awaitResume(Duration.ZERO)), name);
            if (!valid && reason != LossReason.RELEASED) {
                CompletableFuture<LockLostException> lost = new CompletableFuture<>();
                grant.onLost(lost::complete);
                assertEquals(reason, lost.get().lossReason(), name);
            }
            assertEquals(release, outcome(grant::release), name);
            assertTrue(!grant.isValid() && grant.token() > 0, name);
        }

        private void resetMaxHold() {
            grant.resetMaxHold(reason == null ? MINUTE : Duration.ofNanos(1)); // a call that fails must have no effect
        }
    }

    private static Object outcome(Callable<?> call) throws Exception {
        try {
            return call.call();
        } catch (LockLostException e) {
            return e.lossReason();
        }
    }

    @Test
    void statesWithoutAnOutage() throws Exception {
        Grant released = client.lock("state/released");
        released.release();
        Grant lost = client.lock("state/lost");
        lose(lost);
        Grant closed = rival.lock("state/closed");
        Grant closedInScope = rival.lock("state/closed-in-scope");
        closedInScope.beginScope();
        rival.close();
        for (State state : List.of(
                new State(client.lock("state/valid"), null, false, true, true),
                new State(released, LossReason.RELEASED, false, LossReason.RELEASED, false),
                new State(lost, LossReason.MAX_HOLD, false, LossReason.MAX_HOLD, LossReason.MAX_HOLD),
                new State(closed, LossReason.CLOSED, false, LossReason.CLOSED, LossReason.CLOSED),
                new State(closedInScope, LossReason.CLOSED, false, LossReason.CLOSED, LossReason.CLOSED))) {
            state.verify();
        }
    }
}
