package io.github.mortiselock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.core.Core;
import io.github.mortiselock.core.Effect;
import io.github.mortiselock.core.Hold;
import io.github.mortiselock.core.Request;
import io.github.mortiselock.core.Route;
import io.github.mortiselock.http.Engine;
import io.github.mortiselock.http.Tls;
import java.net.URI;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

class OwnersTest extends ServerTest {
    /** Every blocking acquire has an owner, so a notification would cost each pair a handoff to another thread. */
    @Test
    void releaseForgetsTheOwnerWithoutANotification() throws Exception {
        URI endpoint = URI.create(System.getenv("TEST_ENDPOINT"));
        List<Route> routes = List.of(new Route(endpoint, endpoint.getHost()));
        Core.Config config = new Core.Config(routes, "", "owners", MINUTE.toNanos(), MINUTE.toNanos(), "");
        Engine engine = new Engine(config, new Tls(null, null, null, null), null);
        Owners owners = new Owners(engine);
        Thread thread = Thread.currentThread();
        try {
            Request request = EXCLUSIVE.request("owners", Core.FOREVER, 0);
            CompletableFuture<Hold> granted = new CompletableFuture<>();
            engine.start(core -> core.acquire(request, granted::complete, granted::completeExceptionally));
            Hold hold = granted.get();
            owners.set(hold, new Owners.Owner(EXCLUSIVE, thread, true));
            engine.run(core -> {
                assertTrue(owners.mayBeInUse(hold, thread));
                hold.release(confirmed -> {}, lost -> {});
                assertEquals(0, core.effects().stream().filter(Effect.Notify.class::isInstance).count());
                assertFalse(owners.mayBeInUse(hold, thread));
            });

            owners.set(hold, new Owners.Owner(EXCLUSIVE, thread, true));
            engine.run(core -> assertFalse(owners.mayBeInUse(hold, thread), "an ended hold has an owner"));
        } finally {
            engine.run(core -> core.close(hold -> false));
            engine.awaitSettled();
        }
    }
}
