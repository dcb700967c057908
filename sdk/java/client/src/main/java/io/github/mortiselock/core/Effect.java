package io.github.mortiselock.core;

import java.net.URI;
import java.util.Map;

/** An action that the core's caller must perform, in order. */
public sealed interface Effect {
    /**
     * Send a request, and report its result with the ID. Only requests with the same pool may share a connection. The
     * cluster ID is empty if it is not known yet.
     */
    record Send(long id, Route route, long pool, String method, Map<String, Object> body, String clusterId)
            implements Effect {}

    /** Stop waiting for a response, and close its connection. */
    record Abort(long id) implements Effect {}

    /** Use new connections for later requests of a pool. */
    record Reconnect(long pool) implements Effect {}

    /** Free a pool, which gets no further requests. */
    record Disconnect(long pool) implements Effect {}

    /** Look the addresses of an endpoint up, and report the routes if they have changed. */
    record LookUp(URI endpoint) implements Effect {}

    /** Run a task, which may block in application code. It can be repeated if it throws. */
    record Notify(Runnable task) implements Effect {}

    /** Log a message. */
    record Log(System.Logger.Level level, String message) implements Effect {}
}
