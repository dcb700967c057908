package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static io.github.mortiselock.core.Loop.SECOND;

import io.github.mortiselock.MortiseException;
import io.github.mortiselock.UnavailableException;
import io.github.mortiselock.core.Failover.Gateway;
import java.lang.System.Logger.Level;
import java.net.URI;
import java.time.Duration;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** The connections of a client, and their requests. It follows the section The socket of the client protocol. */
final class Transport {
    private static final long WARNING_INTERVAL = 30 * SECOND;
    /** How long the connection to the preferred gateway can be idle. The gateway closes it soon after. */
    private static final long MAX_IDLE = 110 * SECOND;
    /** How long a connection that may be dead can be silent after a request. */
    private static final long PROBE_TIME = 500 * MILLISECOND;

    final Loop loop;
    final long requestTimeout;
    final Timing timing;
    final Failover failover;
    final Set<Call> calls = new LinkedHashSet<>();
    final Map<Long, Connection> connections = new LinkedHashMap<>(); // by ID
    FlowControl flow;

    private final Map<URI, Long> nextLookup = new HashMap<>();
    private String clusterId;
    private String ignoredProxy; // until a gateway has responded
    private long nextWarning;

    Transport(Loop loop, Core.Config config) {
        this.loop = loop;
        clusterId = config.clusterId();
        ignoredProxy = config.ignoredProxy();
        requestTimeout = config.requestTimeout();
        timing = new Timing(config.ttl());
        failover = new Failover(loop, timing, config.routes());
        flow = new FlowControl(loop, failover);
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

    /** Names an ignored proxy in the error of a client that has never reached a gateway, whatever the symptom. */
    MortiseException withProxyHint(MortiseException error) {
        if (ignoredProxy.isEmpty() || !(error instanceof UnavailableException) || !error.reason().isEmpty()) {
            return error;
        }
        MortiseException explained = new UnavailableException(error.getMessage() + "; " + ignoredProxy
                + " is set, but this SDK uses no proxy; allow direct connections to the gateways");
        explained.initCause(error);
        return explained;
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

    void onUpgraded(long connectionId, String cluster) {
        Connection connection = connections.get(connectionId);
        if (connection == null) {
            return;
        }
        ignoredProxy = "";
        clusterId = clusterId.isEmpty() ? cluster : clusterId; // H13
        connection.upgraded = !cluster.isEmpty() && cluster.equals(clusterId);
        if (!connection.upgraded) {
            String message = connection.gateway.route + " does not serve the cluster " + clusterId;
            onDisconnected(connectionId, new UnavailableException(message, "WRONG_CLUSTER", Duration.ZERO));
        }
    }

    /** Records that a connection works, and returns it, or null if it is closed. */
    Connection onDelivery(long connectionId) {
        Connection connection = connections.get(connectionId);
        if (connection != null) {
            connection.responses++;
            connection.probeTimer.stop();
        }
        return connection;
    }

    void onWindow(long connectionId, long window) {
        Connection connection = connections.get(connectionId);
        if (connection != null && window > 0) {
            connection.gateway.window = window;
        }
    }

    void onQueued(long connectionId, long id, Json body) {
        Connection connection = onDelivery(connectionId);
        Attempt attempt = connection == null ? null : connection.attempts.get(id);
        if (attempt != null) {
            attempt.answered = true;
            attempt.startTimersAfter(attempt.requestedWait);
            failover.onResponse(attempt.gateway);
            attempt.onQueued.accept(body);
        }
    }

    void onResponse(long connectionId, long id, int status, Json body) {
        Connection connection = onDelivery(connectionId);
        Attempt attempt = connection == null ? null : connection.attempts.get(id);
        if (attempt != null) {
            MortiseException error = status == 200 ? null : Result.rejection(attempt.gateway.route, status, body);
            boolean broken = error != null && Result.breaksGateway(attempt.method, error);
            if (broken && connection.attempts.size() == 1) {
                connection.close(); // through a load balancer, the next connection may reach another server
            }
            attempt.finish(new Result(body, attempt.sent, error, broken, false));
        }
    }

    void onRefused(long connectionId, int status, Json body) {
        end(connectionId, attempt -> {
            MortiseException error = Result.rejection(attempt.gateway.route, status, body);
            boolean broken = Result.isTransient(error) || Result.breaksGateway(attempt.method, error);
            attempt.finish(new Result(body, attempt.sent, error, broken, true));
        });
    }

    void onDisconnected(long connectionId, MortiseException error) {
        boolean broken = error instanceof UnavailableException; // and not, for example, a missing credential
        end(connectionId, attempt -> attempt.finish(new Result(null, attempt.sent, error, broken, attempt.unsent())));
    }

    void onUnsent(long connectionId, long id, MortiseException error) {
        Connection connection = connections.get(connectionId);
        Attempt attempt = connection == null ? null : connection.attempts.get(id);
        if (attempt != null) {
            attempt.finish(new Result(null, attempt.sent, error, false, true));
        }
    }

    /** Closes a connection unless it is closed, and applies an action that ends each of its attempts. */
    private void end(long connectionId, Consumer<Attempt> action) {
        Connection connection = connections.get(connectionId);
        if (connection == null) {
            return;
        }
        connection.close();
        for (Attempt attempt : List.copyOf(connection.attempts.values())) {
            if (attempt.pending()) { // the callback of an earlier one may have aborted it
                action.accept(attempt);
            }
        }
    }

    /** Closes all connections, and forgets their attempts without their callbacks. */
    void disconnect() {
        List.copyOf(connections.keySet()).forEach(id -> end(id, Attempt::remove));
    }

    /** Forgets all calls and attempts, without their callbacks. */
    void reset() {
        disconnect();
        calls.clear();
        flow = new FlowControl(loop, failover);
    }

    private static long requestedWait(Map<String, Object> body) {
        return (Long) body.getOrDefault("wait_ms", 0L) * MILLISECOND;
    }

    /** Returns the time for which the gateway may be silent. A poll gets that time only with its interim reply (H8). */
    private static long waitOf(Map<String, Object> body) {
        return Boolean.TRUE.equals(body.get("poll")) ? 0 : requestedWait(body);
    }

    static boolean blocks(Map<String, Object> body) {
        return waitOf(body) > MILLISECOND;
    }

    /** Sends one request. */
    Attempt attempt(Gateway gateway, String method, Map<String, Object> body, boolean failFast, Consumer<Result> done) {
        Connection connection = connectionTo(gateway);
        Attempt attempt = new Attempt(connection, method, requestedWait(body), done);
        connection.attempts.put(attempt.id, attempt);
        connection.idleTimer.stop();
        attempt.startTimersAfter(waitOf(body));
        loop.effects.add(new Effect.Send(connection.id, attempt.id, gateway.route, method, body, failFast, clusterId));
        return attempt;
    }

    private Connection connectionTo(Gateway gateway) {
        for (Connection connection : connections.values()) {
            if (connection.gateway == gateway) {
                if (!connection.attempts.isEmpty() || loop.now < connection.idleSince + timing.timeout()) {
                    return connection;
                }
                connection.onIdle(); // after a pause, the timer of a request can run before the idle timer
                if (connection.open()) {
                    connection.probeTimer.set(loop.now + PROBE_TIME);
                    return connection;
                }
                break;
            }
        }
        Connection connection = new Connection(gateway);
        connections.put(connection.id, connection);
        return connection;
    }

    /** Starts a call, which retries transient failures up to a time. The callback runs from a later event or timer. */
    Call call(String method, Call.Source source, long until, Consumer<Result> done) {
        Call call = new Call(this, method, source, until, done);
        calls.add(call);
        return call;
    }

    /** The connection to a gateway. It may be dead once it has been idle for the timeout. */
    final class Connection {
        final Gateway gateway;

        private final long id = loop.nextId();
        private final Map<Long, Attempt> attempts = new LinkedHashMap<>(); // by ID
        private final Loop.Timer idleTimer = loop.new Timer(this::onIdle);
        private final Loop.Timer probeTimer = loop.new Timer(this::onSilent);
        private boolean upgraded;
        private long idleSince;
        private long responses;

        private Connection(Gateway gateway) {
            this.gateway = gateway;
        }

        private boolean open() {
            return connections.containsKey(id);
        }

        private void onIdle() {
            if (upgraded && gateway == failover.preferred && loop.now < idleSince + MAX_IDLE) {
                gateway.window = FlowControl.DEFAULT_WINDOW;
                idleTimer.set(idleSince + MAX_IDLE);
            } else {
                close();
            }
        }

        private void onSilent() {
            String message = "no response from " + gateway.route + " on a connection that had been idle";
            onDisconnected(id, new UnavailableException(message));
        }

        private void close() {
            loop.effects.add(new Effect.Disconnect(id));
            connections.remove(id);
            gateway.window = FlowControl.DEFAULT_WINDOW;
            idleTimer.stop();
            probeTimer.stop();
        }
    }

    final class Attempt {
        final long sent = loop.now; // H2
        final Gateway gateway;
        /** Receives the interim replies. */
        Consumer<Json> onQueued = body -> {};
        /** The time up to which the gateway may be silent. */
        long waitEnd;
        /** Whether it has had an interim reply. */
        boolean answered;

        private final long requestedWait;
        private final Connection connection;
        private final long earlierResponses;
        private final String method;
        private final long id = loop.nextId();
        private final Loop.Timer timer = loop.new Timer(this::onTimer);
        private final Loop.Timer lookUpTimer;
        private final Consumer<Result> done;
        private boolean aborted;

        private Attempt(Connection connection, String method, long requestedWait, Consumer<Result> done) {
            this.connection = connection;
            this.method = method;
            this.requestedWait = requestedWait;
            this.done = done;
            gateway = connection.gateway;
            earlierResponses = connection.responses;
            lookUpTimer = loop.new Timer(() -> lookUp(gateway.route.endpoint()));
        }

        private void startTimersAfter(long wait) {
            waitEnd = sent + wait;
            lookUpTimer.set(waitEnd + timing.step());
            timer.set(waitEnd + (method.equals("OpenSession") ? 2 : 1) * timing.timeout());
        }

        boolean blocks() {
            return waitEnd - sent > MILLISECOND;
        }

        boolean pending() {
            return connection.attempts.containsKey(id);
        }

        private boolean unsent() {
            return !connection.upgraded;
        }

        /** Asks the gateway to reply at once. */
        void requestAbort() {
            if (!aborted && pending() && connection.open()) {
                aborted = true;
                loop.effects.add(new Effect.Abort(connection.id, id));
            }
        }

        /** Ends the attempt without its callback. */
        void abort() {
            requestAbort();
            remove();
        }

        private void onTimer() {
            if (connection.responses == earlierResponses) {
                end(connection.id, Attempt::timeOut);
            } else {
                timeOut();
            }
        }

        private void timeOut() {
            abort();
            failover.onTimeout(gateway, sent);
            MortiseException error = new UnavailableException(method + " at " + gateway.route + " timed out");
            done.accept(new Result(null, sent, error, false, unsent()));
        }

        private void finish(Result result) {
            remove();
            if (result.broken()) {
                failover.onBroken(gateway);
                lookUp(gateway.route.endpoint());
            } else if (result.body() != null) {
                failover.onResponse(gateway);
            }
            done.accept(result);
        }

        private void remove() {
            timer.stop();
            lookUpTimer.stop();
            if (connection.attempts.remove(id) != null && connection.attempts.isEmpty() && connection.open()) {
                connection.idleSince = loop.now;
                connection.idleTimer.set(loop.now + timing.timeout());
            }
        }
    }
}
