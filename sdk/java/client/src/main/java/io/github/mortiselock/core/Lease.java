package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static io.github.mortiselock.core.Loop.SECOND;

import io.github.mortiselock.DeniedException;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.core.Transport.Result;
import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;

/** A set of holds that one call renews, and the schedule of those calls (H5). */
abstract sealed class Lease permits Session, FastLease {
    final Core core;
    final Loop loop;
    final Transport transport;
    final long ttl;
    final long interval;
    final Set<Hold> holds = new LinkedHashSet<>();
    boolean stopped;
    /** Since the last renewal: the latest denial, or else the latest error (H14). */
    MortiseException failure;

    private final Loop.Timer timer;
    private final List<Transport.Attempt> inFlight = new ArrayList<>();
    private long deadline = Core.FOREVER; // no hold has an earlier one
    private long attempted; // the start of the latest renewal
    private long confirmed; // the start of the latest renewal that succeeded for all holds
    private Transport.Attempt latest;
    private Route route; // of the latest renewal
    private int spareRoutes; // how many more routes may be tried without waiting for the timer
    private boolean warned; // the log has reported the current outage

    Lease(Core core, long ttl, long start) {
        this.core = core;
        this.ttl = ttl;
        loop = core.loop;
        transport = core.transport;
        interval = Math.min(ttl / 3, 10 * SECOND);
        timer = loop.new Timer(this::onTimer);
        attempted = confirmed = start;
    }

    /** Returns the deadline that a response establishes (H2). */
    static long leaseEnd(Result result) {
        return result.sent() + result.body().number("lease_for_ms") * MILLISECOND / 100 * 97 - 25 * MILLISECOND;
    }

    void add(Hold hold) {
        holds.add(hold);
        deadline = Math.min(deadline, hold.deadline);
        schedule();
    }

    /** Logs that renewals are late, once until one succeeds. */
    final void warn() {
        if (!warned) {
            warned = true;
            loop.log(Level.WARNING, "renewals are late: " + (failure == null ? "no response" : failure.getMessage()));
        }
    }

    final void schedule() {
        if (!stopped) {
            core.leases.add(this);
            long due = confirmed < attempted ? 0 : Math.min(attempted + interval, deadline - ttl / 10 * 6);
            timer.set(Math.max(due, attempted + interval / 3));
        }
    }

    private void onTimer() {
        spareRoutes = transport.routes.size() - 1;
        start();
    }

    private void start() {
        boolean retry = confirmed < attempted;
        if (retry && latest != null && latest.pending()) {
            latest.reportLate(); // it stays in flight
        }
        route = retry ? transport.after(route) : transport.preferred;
        attempted = loop.now;
        schedule();
        renew(new Renewal(retry));
    }

    /** One try at renewing all holds, on one route. */
    final class Renewal {
        /** Whether the previous renewal had not succeeded when this one started. */
        final boolean retry;

        private final Route via = route;
        private final long started = loop.now;

        private Renewal(boolean retry) {
            this.retry = retry;
        }

        void send(String method, Map<String, Object> body, Consumer<Result> done) {
            inFlight.removeIf(attempt -> !attempt.pending());
            latest = transport.attempt(via, method, body, Math.min(ttl, 30 * SECOND), done);
            inFlight.add(latest);
        }

        void succeed() {
            if (started > confirmed) {
                if (retry && confirmed < attempted) {
                    transport.prefer(via);
                }
                confirmed = attempted = started;
                failure = null;
                warned = false;
            }
            deadline = holds.stream().mapToLong(hold -> hold.deadline).min().orElse(Core.FOREVER);
            schedule();
        }

        void fail(MortiseException error, boolean responded) {
            loop.log(Level.DEBUG, "a renewal failed: " + error.getMessage());
            if (started > confirmed && (error instanceof DeniedException || !(failure instanceof DeniedException))) {
                failure = error;
            }
            if (!responded && !stopped && via.equals(route) && started == attempted && spareRoutes-- > 0) {
                start(); // a refused connection must not use up the lease
            }
        }
    }

    /** Stops renewing, and loses the remaining holds. */
    void stop(LossReason reason) {
        stopped = true;
        timer.stop();
        inFlight.forEach(Transport.Attempt::abort);
        core.leases.remove(this);
        List.copyOf(holds).forEach(hold -> hold.lose(reason));
    }

    /** Adds the fields that identify the lease to a request body. */
    Map<String, Object> sign(Map<String, Object> body) {
        return body;
    }

    /** Records that the service has no hold or wait for an acquire. */
    void forget(String requestId) {}

    abstract void renew(Renewal renewal);

    /** Releases a hold that has just ended. The callback receives null if the service confirmed the release. */
    abstract void release(Hold hold, Consumer<MortiseException> done);

    /** Ends an acquire in the background (H8). The token is 0 unless the application has seen the grant. */
    abstract void discard(Request request, String requestId, long token, long delay);

    /** Stops the lease, and frees its locks if that is possible within the request timeout. */
    abstract void close();
}
