package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static io.github.mortiselock.core.Loop.SECOND;

import io.github.mortiselock.DeniedException;
import io.github.mortiselock.InvalidRequestException;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.QuotaException;
import io.github.mortiselock.UnavailableException;
import io.github.mortiselock.core.Connections.Use;
import io.github.mortiselock.core.Failover.Gateway;
import java.lang.System.Logger.Level;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.StringJoiner;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** Requests with timeouts, retries and hedges (H11 to H13). */
final class Transport {
    /** A response and the time before its request was sent, or else an error and whether the gateway is broken. */
    record Result(Json body, long sent, MortiseException error, boolean broken) {
        static Result failure(MortiseException error) {
            return new Result(null, 0, error, false);
        }

        boolean failedWith(String... reasons) {
            return error != null && List.of(reasons).contains(error.reason());
        }
    }

    private static final long WARNING_INTERVAL = 30 * SECOND;

    final long requestTimeout;
    final Timing timing;
    final Failover failover;
    final Connections connections;

    private final Loop loop;
    private final Map<Long, Attempt> attempts = new HashMap<>();
    private final Set<Call> calls = new LinkedHashSet<>();
    private final Map<URI, Long> nextLookup = new HashMap<>();
    private String clusterId;
    private long nextWarning;

    Transport(Loop loop, Core.Config config) {
        this.loop = loop;
        clusterId = config.clusterId();
        requestTimeout = config.requestTimeout();
        timing = new Timing(config.ttl());
        failover = new Failover(loop, timing, config.routes());
        connections = new Connections(loop);
    }

    /** Returns the earlier of a time and the end of the request timeout. */
    long soon(long until) {
        return Math.min(until, loop.now + requestTimeout);
    }

    boolean idle() {
        return calls.isEmpty();
    }

    boolean cleaningUp() {
        return calls.stream().anyMatch(call -> call.cleanup);
    }

    /** Logs why calls are waiting, because a wrong endpoint would otherwise look like a busy lock. */
    void warnUnavailable(Supplier<MortiseException> cause) {
        if (loop.now >= nextWarning) {
            nextWarning = loop.now + WARNING_INTERVAL;
            loop.log(Level.WARNING, "the service is unavailable, retrying: " + cause.get().getMessage());
        }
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
        Route route = attempt.gateway.route;
        MortiseException error = status == 200 ? null : rejection(route, status, body.object("error"));
        clusterId = clusterId.isEmpty() ? cluster : clusterId; // H13
        if (error == null && (cluster.isEmpty() || !cluster.equals(clusterId))) {
            String message = route + " does not serve the cluster " + clusterId;
            error = new UnavailableException(message, "WRONG_CLUSTER", Duration.ZERO);
        }
        boolean fromGateway = status == 200 || !body.object("error").string("code").isEmpty();
        if (!fromGateway || error != null && breaksGateway(attempt.method, error)) {
            attempt.onBroken(error);
        } else {
            failover.onResponse(attempt.gateway);
            attempt.finish(new Result(body, attempt.sent, error, false));
        }
    }

    void onFailure(long id, MortiseException error) {
        Attempt attempt = attempts.get(id);
        if (attempt == null) {
            return;
        }
        if (error instanceof UnavailableException) {
            attempt.onBroken(error);
        } else { // the request was not sent, for example because it had no credential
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

    private static boolean isPushback(MortiseException error) {
        return error instanceof QuotaException && !error.retryAfter().isZero() || error.reason().equals("OVERLOADED");
    }

    private static boolean isTransient(MortiseException error) {
        return error instanceof UnavailableException || isPushback(error);
    }

    /** Applies H11. An Extend counts as a call, because it fails where a KeepAlive would only omit a tag. */
    private static boolean breaksGateway(String method, MortiseException error) {
        return switch (method) {
            case "OpenSession" -> isTransient(error);
            case "KeepAlive" -> !isPushback(error);
            default -> Set.of("WRONG_CLUSTER", "SHUTTING_DOWN").contains(error.reason());
        };
    }

    private static long waitOf(Map<String, Object> body) {
        return (Long) body.getOrDefault("wait_ms", 0L) * MILLISECOND;
    }

    /** Sends one request. */
    Attempt attempt(Gateway gateway, Use use, String method, Map<String, Object> body, Consumer<Result> done) {
        connections.discardIdle(failover.preferred, timing.timeout());
        Attempt attempt = new Attempt(connections.take(gateway, use), method, done);
        attempt.harmless = !body.containsKey("version") && !"fast".equals(body.get("tier"));
        attempts.put(attempt.id, attempt);
        long waitEnd = loop.now + waitOf(body);
        attempt.lookUpTimer.set(waitEnd + timing.step());
        attempt.timer.set(waitEnd + (method.equals("OpenSession") ? 2 : 1) * timing.timeout());
        loop.effects.add(new Effect.Send(attempt.id, gateway.route, attempt.pool.id, method, body, clusterId));
        return attempt;
    }

    /**
     * Sends a request, and retries transient failures up to a time. The body is computed for each attempt, and may
     * throw a MortiseException to end the call. The callback runs from a later event or timer.
     */
    Call call(String method, Supplier<Map<String, Object>> body, long until, Consumer<Result> done) {
        Call call = new Call(method, body, until, done);
        calls.add(call);
        call.timer.set(loop.now);
        return call;
    }

    final class Attempt {
        final long sent = loop.now; // H2
        final Gateway gateway;

        private final Connections.Pool pool;
        private final String method;
        private final long id = loop.nextId();
        private final Loop.Timer timer = loop.new Timer(this::onTimeout);
        private final Loop.Timer lookUpTimer;
        private Consumer<Result> done;
        private boolean harmless; // it is neither a watch nor of the fast tier, which no Cancel ends

        private Attempt(Connections.Pool pool, String method, Consumer<Result> done) {
            this.pool = pool;
            this.method = method;
            this.done = done;
            gateway = pool.gateway;
            lookUpTimer = loop.new Timer(() -> lookUp(gateway.route.endpoint()));
        }

        boolean pending() {
            return attempts.containsKey(id);
        }

        private void onBroken(MortiseException error) {
            failover.onBroken(gateway);
            connections.reconnect(gateway);
            lookUp(gateway.route.endpoint());
            finish(new Result(null, sent, error, true));
        }

        private void onTimeout() {
            loop.effects.add(new Effect.Abort(id));
            failover.onTimeout(gateway, sent);
            connections.reconnect(gateway);
            finish(Result.failure(new UnavailableException(method + " at " + gateway.route + " timed out")));
        }

        /** Ends the attempt without its callback. A harmless one may finish, which saves its connection (H12). */
        void abort() {
            done = result -> {};
            if (!harmless && pending()) {
                loop.effects.add(new Effect.Abort(id));
                finish(null);
            }
        }

        private void finish(Result result) {
            attempts.remove(id);
            timer.stop();
            lookUpTimer.stop();
            pool.release();
            done.accept(result);
        }
    }

    /** A request that is repeated until it has a definite response (H11, H12). */
    final class Call {
        /** The earliest time of a hedge. A wait does not count, or a poll that fails in an election would dial. */
        long hedgeAt = Long.MAX_VALUE;
        /** The latest attempt that was not a hedge, or null. */
        Attempt home;
        /** Whether the latest failure was pushback. */
        boolean pushback;
        /** Whether the call fails instead of making a second attempt, or of waiting for a gateway. */
        boolean singleAttempt;
        /** Whether the call ends a wait or a hold. */
        boolean cleanup;

        private final String method;
        private final Supplier<Map<String, Object>> body;
        private final long started = loop.now;
        private final long until;
        private final Consumer<Result> done;
        private final Loop.Timer timer = loop.new Timer(this::onDue);
        private final List<Attempt> inFlight = new ArrayList<>();
        private int sends;
        private int retries;
        private long notBefore; // the end of every retry_after_ms
        private MortiseException failure; // the latest
        private final Map<Route, String> failures = new LinkedHashMap<>(); // null for a route that has not failed

        private Call(String method, Supplier<Map<String, Object>> body, long until, Consumer<Result> done) {
            this.method = method;
            this.body = body;
            this.until = until;
            this.done = done;
            cleanup = method.equals("Cancel") || method.equals("Release");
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

        private void dueAt(long time) {
            timer.set(Math.min(time, until));
        }

        private void onDue() {
            if (loop.now >= until || singleAttempt && loop.now > started) {
                finish(Result.failure(failure()));
                return;
            }
            if (loop.now >= hedgeAt) {
                warnUnavailable(this::failure);
            }
            Gateway gateway = loop.now >= notBefore ? failover.route(this) : null;
            if (gateway == null) {
                dueAt(loop.now + Timing.RECHECK_DELAY);
            } else {
                send(gateway, gateway != failover.preferred);
            }
        }

        private void send(Gateway gateway, boolean hedge) {
            Map<String, Object> fields;
            try {
                fields = new HashMap<>(body.get());
            } catch (MortiseException e) {
                finish(Result.failure(e));
                return;
            }
            if (hedge && waitOf(fields) > 0) {
                fields.put("wait_ms", 1L); // the gateway gets no further hedge until it responds
            }
            int number = ++sends;
            failures.putIfAbsent(gateway.route, null);
            Attempt attempt = attempt(gateway, hedge ? Use.HEDGED_CALL : Use.CALL, method, fields, result -> {
                if (hedge && result.error() == null) {
                    failover.prefer(gateway);
                }
                onResult(number, gateway.route, result);
            });
            if (!hedge) {
                home = attempt;
            }
            inFlight.removeIf(earlier -> !earlier.pending());
            inFlight.add(attempt);
            long lateAt = loop.now + waitOf(fields) + Timing.HEDGE_DELAY;
            hedgeAt = Math.min(hedgeAt, lateAt);
            dueAt(lateAt);
        }

        private void onResult(int number, Route via, Result result) {
            MortiseException error = result.error();
            if (error == null || !isTransient(error)) {
                finish(result);
                return;
            }
            failure = error;
            failures.put(via, error.getMessage());
            hedgeAt = Math.min(hedgeAt, loop.now + Timing.HEDGE_DELAY);
            pushback = isPushback(error);
            notBefore = Math.max(notBefore, loop.now + error.retryAfter().toNanos());
            if (number == sends) {
                loop.log(Level.DEBUG, "retrying " + method + ": " + error.getMessage());
                dueAt(notBefore + Timing.backoff(retries++, loop.random));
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
        connections.reset();
    }
}
