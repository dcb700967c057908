package io.github.mortiselock.core;

import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;

/** The lease of one acquire in the fast tier. Its cleanup is best effort, because nothing else renews the hold. */
final class FastLease extends Lease {
    FastLease(Core core, long ttl) {
        super(core, ttl, core.loop.now);
    }

    @Override
    void renew(Renewal renewal) {
        Hold hold = holds.iterator().next(); // the lease stops when its hold ends
        Map<String, Object> body = Map.of("name", hold.name(), "token", hold.token(), "ttl_ms", ttl / Loop.MILLISECOND);
        renewal.send("Extend", body, result -> {
            if (result.failedWith("TOKEN_NOT_CURRENT", "STRICT_ONLY")) {
                hold.lose(LossReason.EXPIRED);
            } else if (result.error() != null) {
                renewal.fail(result.error(), result.responded());
            } else {
                hold.extend(leaseEnd(result));
                renewal.succeed();
            }
        });
    }

    @Override
    void release(Hold hold, Consumer<MortiseException> done) {
        stop(LossReason.CLOSED);
        release(hold.name(), hold.token(), hold.deadline, done);
    }

    private void release(String name, long token, long until, Consumer<MortiseException> done) {
        Map<String, Object> body = Map.of("name", name, "token", token, "tier", "fast");
        transport.call("Release", () -> body, transport.soon(until), result -> done.accept(result.error()));
    }

    @Override
    void discard(Request request, String requestId, long token, long delay) {
        stop(LossReason.CLOSED);
        if (token != 0) {
            release(request.name(), token, Core.FOREVER, error -> {});
            return;
        }
        Map<String, Object> body = new HashMap<>(request.fields()); // the tier has no Cancel
        body.put("request_id", requestId);
        transport.call("Acquire", () -> body, transport.soon(Core.FOREVER), result -> {
            if (result.error() == null && result.body().bool("granted")) {
                release(request.name(), result.body().number("token"), Core.FOREVER, error -> {});
            }
        });
    }

    @Override
    void close() {
        List.copyOf(holds).forEach(hold -> hold.lose(LossReason.CLOSED));
    }
}
