package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static io.github.mortiselock.core.Loop.SECOND;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.core.Effect.Send;
import java.net.URI;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.PriorityQueue;
import java.util.Queue;
import java.util.function.ToLongFunction;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

/** Renewals at slow gateways (H5). Times are in milliseconds. */
class PatienceTest {
    private static final long TTL = 10_000;
    private static final long NEVER = 1000 * TTL;

    /** A client that holds a lock, and its gateways. */
    private static final class World extends CoreHarness {
        private record Response(long at, Send renewal) {}

        final List<Route> routes;
        private final Queue<Response> responses = new PriorityQueue<>(Comparator.comparingLong(Response::at));

        World(int gateways, long maxSuspend) {
            routes = IntStream.range(0, gateways)
                    .mapToObj(i -> String.valueOf((char) ('a' + i)))
                    .map(host -> new Route(URI.create("http://" + host), host))
                    .toList();
            core.setRoutes(routes);
            Request request = new Request("job", Map.of(), 0, Core.FOREVER, 0, Core.FOREVER, maxSuspend, false);
            core.acquire(request, granted -> hold = granted, error -> failure = error);
            step();
            respond(take("OpenSession"), 200, "{'session_id':'s'}");
            respond(take("Acquire"), 200, GRANT);
        }

        /** Confirms each renewal after the latency of its route, and returns the number that were sent. */
        int run(long duration, ToLongFunction<Route> latency) {
            int renewals = 0;
            for (long end = now + duration * MILLISECOND; now < end; ) {
                now = Math.min(Math.min(core.nextTimer(), end), responses.isEmpty() ? end : responses.peek().at());
                step();
                while (!responses.isEmpty() && responses.peek().at() <= now) {
                    confirm(responses.remove().renewal(), "a");
                }
                for (; count("KeepAlive") > 0; renewals++) {
                    Send renewal = take("KeepAlive");
                    responses.add(new Response(now + latency.applyAsLong(renewal.route()) * MILLISECOND, renewal));
                }
            }
            return renewals;
        }
    }

    @Test
    void uniformSlownessCausesNoRetries() {
        int rounds = 30;
        for (int gateways : List.of(1, 3, 5, 12)) {
            for (long latency : List.of(1500L, 3000L, 5000L, 8000L)) {
                World w = new World(gateways, 600 * SECOND);
                w.run(3 * TTL, route -> latency);
                int renewals = w.run(rounds * TTL / 3, route -> latency);
                assertTrue(renewals <= 1.2 * rounds, renewals + " at " + gateways + " gateways that take " + latency);
                w.run(2 * TTL, route -> 1);
                assertTrue(w.hold.remaining() > 0);
            }
        }
    }

    @Test
    void slowingGatewayIsLeft() {
        World w = new World(3, 0);
        for (long next = TTL / 100; next < TTL; next += next / 4) {
            long latency = next;
            w.run(TTL / 3, route -> route.equals(CoreHarness.A) ? latency : 1);
        }
        assertTrue(w.hold.remaining() > 0);
        assertNotEquals(CoreHarness.A, w.core.transport.preferred);
    }

    @Test
    void slowClusterStillReachesEveryGateway() {
        for (int position = 1; position < 12; position++) {
            World w = new World(12, 0);
            Route working = w.routes.get(position);
            w.run(2 * TTL - 100, route -> 1200);
            w.run(2 * TTL, route -> route.equals(working) ? 1200 : NEVER);
            assertTrue(w.hold.remaining() > 0, working.toString());
        }
    }

    @Test
    void oneSlowGatewayDoesNotHideTheOthers() {
        for (long latency : List.of(2000L, 3000L, 4000L, 5000L)) {
            World w = new World(5, 0);
            Map<String, Long> latencies = Map.of("a", NEVER, "b", latency, "c", NEVER);
            w.run(TTL * 4 / 10, route -> 1200);
            w.run(3 * TTL, route -> latencies.getOrDefault(route.host(), 1L));
            assertTrue(w.hold.remaining() > 0, "with " + latency);
        }
    }

    @Test
    void callsAllowTheLatencyOfRecentRenewals() {
        World w = new World(2, 0);
        w.run(3 * TTL, route -> TTL / 2);
        w.start("other");
        w.run(TTL / 2, route -> TTL / 2);
        assertEquals(1, w.count("Acquire"));
    }
}
