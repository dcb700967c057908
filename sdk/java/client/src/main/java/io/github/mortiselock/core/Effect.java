package io.github.mortiselock.core;

import java.net.URI;
import java.util.Map;

/** An action that the core's caller must perform, in order. */
public sealed interface Effect {
    /**
     * Send a request, and report its result with the ID. The first request of a connection dials it. The cluster ID is
     * empty if it is not known yet.
     */
    record Send(
            long connection, long id, Route route, String method, Map<String, Object> body, boolean failFast,
            String clusterId) implements Effect {}

    /** Tell the gateway that a request needs no result. */
    record Abort(long connection, long id) implements Effect {}

    /** Close a connection, which gets no further requests. */
    record Disconnect(long connection) implements Effect {}

    /** Look the addresses of an endpoint up, and report the routes if they have changed. */
    record LookUp(URI endpoint) implements Effect {}

    /** Run a task, which may block in application code. It can be repeated if it throws. */
    record Notify(Runnable task) implements Effect {}

    /** Log a message. */
    record Log(System.Logger.Level level, String message) implements Effect {}
}
