package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static io.github.mortiselock.core.Loop.SECOND;

import io.github.mortiselock.DeniedException;
import io.github.mortiselock.InvalidRequestException;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.QuotaException;
import io.github.mortiselock.UnavailableException;
import java.lang.System.Logger.Level;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.StringJoiner;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** Requests with timeouts, retries and failover between routes (H11 to H13). */
final class Transport {
    /** A response and the time before its request was sent, or else an error. */
    record Result(Json body, long sent, MortiseException error, boolean responded) {
        static Result failure(MortiseException error) {
            return new Result(null, 0, error, false);
        }

        boolean failedWith(String... reasons) {
            return error != null && List.of(reasons).contains(error.reason());
        }
    }

    static final long USUAL_LATENESS = SECOND; // unless all calls are slow
    private static final long ATTEMPT_TIMEOUT = 10 * SECOND; // after its wait
    private static final long MAX_LATENESS = 4 * SECOND; // lets a call still find a gateway that has recovered
    private static final long MAX_ROUND_TIME = 12 * SECOND; // likewise, among many routes
    private static final int RETRY_STEPS = 4; // within which a late renewal reaches every gateway

    final long requestTimeout;
    List<Route> routes;
    Route preferred;
    /** Whether a gateway has ever responded. */
    boolean connected;

    private final Loop loop;
    private final long maxBackoff;
    private final long ttl;
    private final Map<Long, Attempt> attempts = new HashMap<>();
    private final Set<Call> calls = new LinkedHashSet<>();
    private final Map<Route, Long> heard = new HashMap<>(); // the time of the latest response
    private final Map<URI, Long> nextLookup = new HashMap<>();
    private String clusterId;
    private long slowest; // the longest recent response time beyond the wait
    private long slowestUntil; // the time up to which it is recent
    private long latency; // see commonLatency
    private long latencyUntil; // an idle client has no renewals that could lower it
    private long confirmed = Long.MIN_VALUE; // the start of the newest renewal that had a result

    Transport(Loop loop, Core.Config config) {
        this.loop = loop;
        routes = config.routes();
        preferred = routes.get(0);
        clusterId = config.clusterId();
        requestTimeout = config.requestTimeout();
        maxBackoff = Math.min(config.ttl() / 10, SECOND);
        ttl = config.ttl();
    }

    private Route after(Route route) {
        return routes.get((routes.indexOf(route) + 1) % routes.size());
    }

    /** Returns, for each step, the next quarter of the routes other than the preferred one (H5). */
    List<Route> alternatives(Route previous, int steps) {
        List<Route> others = new ArrayList<>(routes);
        Collections.rotate(others, -(routes.indexOf(previous) + 1));
        others.remove(preferred);
        int perStep = (others.size() + RETRY_STEPS - 1) / RETRY_STEPS;
        return others.subList(0, Math.min(steps * perStep, others.size()));
    }

    /** Returns the earlier of a time and the end of the request timeout. */
    long soon(long until) {
        return Math.min(until, loop.now + requestTimeout);
    }

    boolean idle() {
        return calls.isEmpty();
    }

    /** Makes a route the first choice of calls and renewals, after it has won against an earlier one. */
    void prefer(Route route) {
        if (!route.equals(preferred)) {
            loop.log(Level.INFO, "switching from " + preferred + " to " + route);
            preferred = route;
        }
    }

    void setRoutes(List<Route> current) {
        routes = List.copyOf(current);
        heard.keySet().retainAll(routes);
        calls.stream().filter(call -> call.sends > 1 && call.latest != null).forEach(call -> call.timer.set(loop.now));
    }

    private void lookUp(URI endpoint) {
        if (loop.now >= nextLookup.getOrDefault(endpoint, 0L)) {
            nextLookup.put(endpoint, loop.now + SECOND);
            loop.effects.add(new Effect.LookUp(endpoint));
        }
    }

    void onResponse(long id, int status, String cluster, Json body) {
        Attempt attempt = attempts.get(id);
        if (attempt == null) {
            return;
        }
        heard.put(attempt.route, loop.now);
        MortiseException error = status == 200 ? null : rejection(attempt.route, status, body.object("error"));
        clusterId = clusterId.isEmpty() ? cluster : clusterId; // H13
        if (!cluster.isEmpty() && cluster.equals(clusterId)) {
            connected = true;
        } else if (error == null) {
            String message = attempt.route + " does not serve the cluster " + clusterId;
            error = new UnavailableException(message, "WRONG_CLUSTER", Duration.ZERO);
        }
        attempt.finish(new Result(body, attempt.sent, error, true));
    }

    void onFailure(long id, MortiseException error) {
        Attempt attempt = attempts.get(id);
        if (attempt != null) {
            attempt.suspectRoute();
            attempt.finish(Result.failure(error));
        }
    }

    private static MortiseException rejection(Route route, int status, Json error) {
        String message = error.string("message");
        String reason = error.string("reason");
        Duration retryAfter = Duration.ofMillis(Math.min(error.number("retry_after_ms"), 86_400_000));
        if (error.string("code").isEmpty()) {
            return new UnavailableException(route + " is not a gateway's HTTP port: status " + status);
        } else if (status == 401 || status == 403) {
            return new DeniedException(message, reason);
        } else if (status == 429) {
            return new QuotaException(message, reason, retryAfter);
        } else if (status >= 499 && status != 501 || Set.of("CALL_SUPERSEDED", "WRONG_CLUSTER").contains(reason)) {
            return new UnavailableException(message, reason, retryAfter);
        } else if (error.string("code").equals("INVALID_ARGUMENT")) {
            return new InvalidRequestException(message, reason);
        }
        return new MortiseException(message, reason, retryAfter);
    }

    /** Records the time beyond its wait that a call's successful attempt took. */
    private void observe(long took) {
        if (took >= slowest || loop.now > slowestUntil) {
            slowest = took;
            slowestUntil = loop.now + ttl / 3;
        }
    }

    /** Records a result. Only a retry raises the latency, so that a gateway's own slowness postpones no retry. */
    void observeRenewal(long sent, boolean retry) {
        latency = commonLatency();
        if (loop.now - sent < latency || retry && sent > confirmed) {
            latency = loop.now - sent;
        }
        confirmed = Math.max(confirmed, sent);
        latencyUntil = loop.now + ttl;
    }

    /** Returns how slow the cluster is at every gateway, as far as the client knows (H5, H12). */
    long commonLatency() {
        return loop.now <= latencyUntil ? latency : 0;
    }

    /**
     * Returns the time after its wait at which an attempt is late (H12). It grows with the response times, because
     * repeats only add load if all calls are slow.
     */
    private long lateAfter(int earlierAttempts) {
        long doubled = USUAL_LATENESS << Math.min(earlierAttempts / routes.size(), 8);
        long bounded = Math.min(doubled, MAX_ROUND_TIME / routes.size());
        long allowed = Math.max(USUAL_LATENESS, loop.now <= slowestUntil ? 2 * slowest : 0);
        return Math.max(Math.min(Math.max(bounded, allowed), MAX_LATENESS), USUAL_LATENESS + commonLatency());
    }

    /** Sends one request. */
    Attempt attempt(Route route, String method, Map<String, Object> body, long timeout, Consumer<Result> done) {
        Attempt attempt = new Attempt(route, method, done);
        attempt.harmless = !body.containsKey("version") && !"fast".equals(body.get("tier"));
        attempts.put(attempt.id, attempt);
        attempt.timer.set(loop.now + timeout);
        loop.effects.add(new Effect.Send(attempt.id, route, method, body, clusterId));
        return attempt;
    }

    /**
     * Sends a request, and retries transient failures up to a time. The body is computed for each attempt, and may
     * throw a MortiseException to end the call. The callback runs from a later event or timer.
     */
    Call call(String method, Supplier<Map<String, Object>> body, long until, Consumer<Result> done) {
        // A client that has never reached a gateway is probably misconfigured, and must not retry silently.
        Call call = new Call(method, body, connected ? until : soon(until), done);
        calls.add(call);
        call.timer.set(loop.now);
        return call;
    }

    final class Attempt {
        final long sent = loop.now; // H2

        private final Route route;
        private final long id = loop.nextId();
        private final Loop.Timer timer;
        private Consumer<Result> done;
        private boolean harmless; // it is neither a watch nor of the fast tier, which no Cancel ends

        private Attempt(Route route, String method, Consumer<Result> done) {
            this.route = route;
            this.done = done;
            timer = loop.new Timer(() -> {
                loop.effects.add(new Effect.Abort(id));
                onFailure(id, new UnavailableException(method + " at " + route + " timed out"));
            });
        }

        boolean pending() {
            return attempts.containsKey(id);
        }

        /** Reacts to a response that is overdue or will not come. */
        void suspectRoute() {
            lookUp(route.endpoint());
            // A silent route may lead to a load balancer, which gives a new connection another gateway. The HTTP client
            // may also have stopped, as it does for good after an OutOfMemoryError.
            if (heard.getOrDefault(route, 0L) < sent) {
                loop.effects.add(new Effect.Reconnect(route));
            }
        }

        /** Ends the attempt without its callback. A harmless one may finish, which saves its connection (H12). */
        void abort() {
            done = result -> {};
            if (!harmless && attempts.remove(id) != null) {
                timer.stop();
                loop.effects.add(new Effect.Abort(id));
            }
        }

        private void finish(Result result) {
            attempts.remove(id);
            timer.stop();
            done.accept(result);
        }
    }

    /** A request that is also sent on the next route whenever its latest attempt fails or is late (H12). */
    final class Call {
        private final String method;
        private final Supplier<Map<String, Object>> body;
        private final long until;
        private final Consumer<Result> done;
        private final Loop.Timer timer = loop.new Timer(this::send);
        private final List<Attempt> inFlight = new ArrayList<>();
        private Attempt latest; // null once it has failed
        private Route route;
        private int sends;
        private long backoff = 20 * MILLISECOND;
        private MortiseException failure; // the latest
        private final Map<Route, String> failures = new LinkedHashMap<>(); // null for a route that has not failed

        private Call(String method, Supplier<Map<String, Object>> body, long until, Consumer<Result> done) {
            this.method = method;
            this.body = body;
            this.until = until;
            this.done = done;
        }

        /** Ends the call without its callback. */
        void cancel() {
            calls.remove(this);
            timer.stop();
            inFlight.forEach(Attempt::abort);
        }

        /** Returns the error for running out of time now, which has the outcome at each route that was tried. */
        MortiseException failure() {
            if (failure instanceof QuotaException || failure != null && failures.size() == 1) {
                return failure;
            }
            StringJoiner message = new StringJoiner("; ").setEmptyValue(method + " timed out");
            failures.forEach((via, text) -> message.add(text != null ? text : method + " at " + via + " timed out"));
            if (failure == null) {
                return new UnavailableException(message.toString());
            }
            MortiseException all = new UnavailableException(message.toString(), failure.reason(), failure.retryAfter());
            all.initCause(failure);
            return all;
        }

        private void send() {
            Map<String, Object> fields;
            try {
                if (loop.now >= until) {
                    throw failure();
                }
                fields = body.get();
            } catch (MortiseException e) {
                finish(Result.failure(e));
                return;
            }
            if (latest != null) {
                latest.suspectRoute();
            }
            route = sends == 0 ? preferred : after(route);
            int number = ++sends;
            Route via = route;
            failures.putIfAbsent(via, null);
            long wait = (Long) fields.getOrDefault("wait_ms", 0L) * MILLISECOND;
            latest = attempt(via, method, fields, wait + ATTEMPT_TIMEOUT, result -> {
                if (result.error() == null) {
                    observe(loop.now - result.sent() - wait);
                }
                onResult(number, via, result);
            });
            inFlight.removeIf(attempt -> !attempt.pending());
            inFlight.add(latest);
            timer.set(Math.min(loop.now + wait + lateAfter(number - 1), until));
        }

        private void onResult(int number, Route via, Result result) {
            MortiseException error = result.error();
            if (!(error instanceof UnavailableException
                    || error instanceof QuotaException && !error.retryAfter().isZero())) { // H11
                if (number > 1 && result.responded()) {
                    prefer(via);
                }
                finish(result);
                return;
            }
            failure = error;
            failures.put(via, error.getMessage());
            if (number == sends) {
                loop.log(Level.DEBUG, "retrying " + method + ": " + error.getMessage());
                long at = loop.now + error.retryAfter().toNanos() + backoff / 2 + loop.random.nextLong(backoff / 2);
                backoff = Math.min(2 * backoff, maxBackoff);
                latest = null;
                timer.set(Math.min(at, until));
            }
        }

        private void finish(Result result) {
            cancel();
            done.accept(result);
        }
    }

    /** Forgets all calls and attempts, without their callbacks. */
    void reset() {
        attempts.keySet().forEach(id -> loop.effects.add(new Effect.Abort(id)));
        attempts.clear();
        calls.clear();
    }
}
