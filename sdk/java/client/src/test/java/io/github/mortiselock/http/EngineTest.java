package io.github.mortiselock.http;

import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.MortiseException;
import io.github.mortiselock.core.Core;
import io.github.mortiselock.core.Route;
import java.net.URI;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(300)
class EngineTest {
    @Test
    void callerIsAnsweredAfterAFaultInAStepAndInItsNotification() throws Exception {
        List<Route> routes = List.of(new Route(URI.create("http://127.0.0.1:1"), "127.0.0.1"));
        Core.Config config = new Core.Config(routes, "", "test", 10_000_000_000L, Core.FOREVER, "");
        Engine engine = new Engine(config, new Tls(null, null, null, null), null);
        CompletableFuture<MortiseException> failure = new CompletableFuture<>();
        AtomicBoolean heapFull = new AtomicBoolean(true);
        assertThrows(OutOfMemoryError.class, () -> engine.start(core -> {
            core.read("Describe", Map.of(), json -> {}, error -> {
                if (heapFull.getAndSet(false)) {
                    throw new OutOfMemoryError();
                }
                failure.complete(error);
            });
            throw new OutOfMemoryError();
        }));
        assertTrue(failure.get().getMessage().contains("a fault"));
        engine.run(core -> core.close(hold -> false));
    }
}
