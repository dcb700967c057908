package io.github.mortiselock.core;

import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.core.Renewer.Item;
import io.github.mortiselock.core.Renewer.Named;
import io.github.mortiselock.core.Renewer.Renewal;
import java.util.Collection;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;

/** The lease of one acquire in the fast tier. Its cleanup is best effort, because nothing else renews the hold. */
final class FastLease extends Lease {
    private final String requestId;

    FastLease(Core core, long ttl) {
        super(core, ttl);
        HexFormat hex = HexFormat.of();
        requestId = hex.toHexDigits(loop.random.nextLong()) + hex.toHexDigits(loop.random.nextLong());
    }

    @Override
    Map<String, Object> sign(Map<String, Object> body, long seq) {
        Map<String, Object> signed = new HashMap<>(body);
        signed.put("request_id", requestId);
        return signed;
    }

    private Hold hold() {
        return holds.iterator().next(); // the lease stops when its hold ends
    }

    @Override
    Item itemOf(Hold hold) {
        return new Named(hold);
    }

    @Override
    Set<Item> beginRound() {
        return Set.of(itemOf(hold()));
    }

    @Override
    void renew(Renewal renewal, Collection<Item> items) {
        Hold hold = hold();
        Item item = itemOf(hold);
        Map<String, Object> body = Map.of("name", hold.name(), "token", hold.token(), "ttl_ms", ttl / Loop.MILLISECOND);
        renewal.send("Extend", body, List.of(item), result -> {
            if (result.failedWith("TOKEN_NOT_CURRENT", "STRICT_ONLY")) {
                renewal.settle(item);
                hold.lose(LossReason.EXPIRED);
            } else if (result.error() != null) {
                onFailure(List.of(item), result.error());
            } else {
                renewal.settle(item);
                extend(hold, result);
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
        transport.call("Release", new Call.Fixed(body), transport.soon(until), result -> done.accept(result.error()));
    }

    @Override
    void discard(Request request, long seq, long token, long delay) {
        stop(LossReason.CLOSED);
        if (token != 0) {
            release(request.name(), token, Core.FOREVER, error -> {});
            return;
        }
        Map<String, Object> body = sign(request.fields(), seq); // the tier has no Cancel
        Call call = transport.call("Acquire", new Call.Fixed(body), transport.soon(Core.FOREVER), result -> {
            if (result.error() == null && result.body().bool("granted")) {
                release(request.name(), result.body().number("token"), Core.FOREVER, error -> {});
            }
        });
        call.cleanup = true;
    }
}
