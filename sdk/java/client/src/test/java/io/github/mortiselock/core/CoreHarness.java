package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static io.github.mortiselock.core.Loop.SECOND;

import io.github.mortiselock.MortiseException;
import io.github.mortiselock.UnavailableException;
import io.github.mortiselock.core.Effect.Send;
import java.net.URI;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.stream.LongStream;

/** Drives the core on virtual time, with a TTL of 10 s, through orders of events that real processes rarely produce. */
abstract class CoreHarness {
    static final Route A = new Route(URI.create("http://a"), "a");
    static final Route B = new Route(URI.create("http://b"), "b");
    static final String GRANT = "{'granted':true,'token':7,'lease_for_ms':10000,'tag':'a'}";

    Core core = newCore(List.of(A, B), 10 * SECOND);
    final Map<Long, Long> sentAt = new HashMap<>(); // by ID
    final Map<Long, Failover.Gateway> gateways = new HashMap<>(); // by connection
    final List<Send> sent = new ArrayList<>();
    final List<Effect> others = new ArrayList<>();
    boolean handshakesSucceed = true;
    long now;
    Hold hold;
    MortiseException failure;

    static Core newCore(List<Route> routes, long ttl) {
        return new Core(new Core.Config(routes, "", "test", ttl, 10 * SECOND, ""), new Random(1));
    }

    static List<Route> routes(String prefix, long count) {
        return LongStream.range(0, count)
                .mapToObj(i -> new Route(URI.create("http://" + prefix + i), prefix + i))
                .toList();
    }

    /** Returns the position in the ring of the gateway to which a request went. */
    int gateway(Send send) {
        return core.transport.failover.ring.indexOf(gateways.get(send.connection()));
    }

    void step() {
        core.advance(now);
        core.transport.connections.forEach((id, connection) -> gateways.put(id, connection.gateway));
        for (Effect effect; (effect = core.effects().poll()) != null; ) {
            if (effect instanceof Send send) {
                if (handshakesSucceed) {
                    core.onUpgraded(send.connection(), "cluster");
                }
                sent.add(send);
                sentAt.put(send.id(), now);
            } else if (effect instanceof Effect.Notify notify) {
                notify.task().run();
            } else {
                others.add(effect);
            }
        }
    }

    void runUntil(long millis) {
        while (now < millis * MILLISECOND) {
            now = Math.min(core.nextTimer(), millis * MILLISECOND);
            step();
        }
    }

    /** Removes and returns the oldest request with a method. */
    Send take(String method) {
        Send send = sent.stream().filter(s -> s.method().equals(method)).findFirst().orElseThrow();
        sent.remove(send);
        return send;
    }

    long count(String method) {
        return sent.stream().filter(send -> send.method().equals(method)).count();
    }

    void respond(Send send, int status, String body) {
        core.onResponse(send.connection(), send.id(), status, Json.parse(body.replace('\'', '"')));
        step();
    }

    void reset(Send send) {
        core.onDisconnected(send.connection(), new UnavailableException("connection reset"));
        step();
    }

    void reject(Send send, int status, String reason) {
        respond(send, status, "{'error':{'code':'X','reason':'" + reason + "'}}");
    }

    void confirm(Send keepAlive, String... tags) {
        respond(keepAlive, 200, Json.encode(Map.of("lease_for_ms", 10_000, "renewed_tags", List.of(tags))));
    }

    static Map<?, ?> tags(Send keepAlive) {
        return (Map<?, ?>) keepAlive.body().get("tags");
    }

    static List<?> holds(Send keepAlive) {
        return (List<?>) keepAlive.body().get("holds");
    }

    /** Returns the seq of a request, and its watermark. */
    static List<Object> numbers(Send send) {
        return List.of(send.body().get("seq"), send.body().get("first_incomplete_seq"));
    }

    /** Reports whether the lease of a hold counts from the time at which a request was sent, to a millisecond. */
    static boolean renewedAt(long millis, Hold hold) {
        return hold.deadline / MILLISECOND == millis + 9700 - 25;
    }

    Core.Operation start(long lockDelay, long maxHold) {
        return start("job", lockDelay, maxHold);
    }

    Core.Operation start(String name) {
        return start(name, 0, Core.FOREVER);
    }

    Core.Operation start(String name, long lockDelay, long maxHold) {
        Request request = new Request(name, Map.of("name", name), 0, Core.FOREVER, lockDelay, maxHold, 0, false);
        Core.Operation operation = core.acquire(request, granted -> hold = granted, error -> failure = error);
        step();
        if (count("OpenSession") > 0) {
            respond(take("OpenSession"), 200, "{'session_id':'s'}");
        }
        return operation;
    }

    void lock() {
        start(0, Core.FOREVER);
        respond(take("Acquire"), 200, GRANT);
    }

    Hold lock(String name, String tag) {
        start(name);
        respond(take("Acquire"), 200, GRANT.replace("'a'", "'" + tag + "'"));
        return hold;
    }

    void release(Hold released) {
        released.release(confirmed -> {}, lost -> {});
        step();
        respond(take("Release"), 200, "{}");
    }
}
