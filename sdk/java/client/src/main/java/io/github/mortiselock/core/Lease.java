package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;
import static io.github.mortiselock.core.Loop.SECOND;

import io.github.mortiselock.DeniedException;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.core.Transport.Result;
import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;

/**
 * A set of holds that are renewed together, and the schedule of their renewals (H5).
 *
 * <p>A regular renewal covers all holds, and takes the preferred route. Retries cover what is still unconfirmed, and go
 * round the routes whichever of them the calls prefer. They never postpone a regular renewal, so a late shard does not
 * affect the others.
 */
abstract sealed class Lease permits Session, FastLease {
    final Core core;
    final Loop loop;
    final Transport transport;
    final long ttl;
    final Set<Hold> holds = new LinkedHashSet<>();
    boolean stopped;
    /** Since a renewal last confirmed something: the latest denial, or else the latest error (H14). */
    MortiseException failure;

    private final long interval;
    private final Loop.Timer timer;
    private final List<Transport.Attempt> inFlight = new ArrayList<>();
    private long regularStart; // of the latest regular renewal
    private long deadline = Core.FOREVER; // the earliest of the holds that were added or extended since regularStart
    private long retryAt;
    private long suspectFrom; // the routes of earlier attempts have been reported as late, or have responded
    private long unconfirmedSince; // the start of the oldest regular renewal whose results are still awaited
    private int postponed; // steps of retries, which the next one makes up for
    private boolean hasResult; // of the latest regular renewal or one of its retries
    private final Map<Route, Renewal> latest = new HashMap<>(); // since the latest regular renewal
    private Route cursor; // the next retries take the routes after this one
    private boolean warned; // the log has reported the current outage

    Lease(Core core, long ttl) {
        this.core = core;
        this.ttl = ttl;
        loop = core.loop;
        transport = core.transport;
        interval = Math.min(ttl / 3, 10 * SECOND);
        timer = loop.new Timer(this::onTimer);
        regularStart = loop.now;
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

    /** Extends a hold by the response that has renewed it. One that awaits a newer renewal needs no early one. */
    final void extend(Hold hold, Result result) {
        hold.extend(result.sent(), leaseEnd(result));
        if (holds.contains(hold) && (result.sent() >= regularStart || !isUnconfirmed(hold))) {
            deadline = Math.min(deadline, hold.deadline);
        }
    }

    /** Logs that renewals are late, once until nothing is unconfirmed. */
    final void warn() {
        if (!warned) {
            warned = true;
            String cause = failure == null ? "no response from " + transport.preferred : failure.getMessage();
            loop.log(Level.WARNING, "renewals are late: " + cause);
        }
    }

    private long regularAt() {
        long early = Math.max(deadline - ttl / 10 * 6, regularStart + interval / 3);
        return Math.min(regularStart + interval, early);
    }

    final void schedule() {
        if (!stopped) {
            core.leases.add(this);
            timer.set(Math.min(regularAt(), unconfirmed() ? retryAt : Long.MAX_VALUE));
        }
    }

    /** Retries what is unconfirmed, and then starts a regular renewal if one is due. Earlier calls stay in flight. */
    private void onTimer() {
        boolean regular = loop.now >= regularAt();
        Route preferred = transport.preferred;
        List<Route> alternatives = List.of();
        inFlight.removeIf(attempt -> !attempt.pending());
        long step = interval / 3;
        long lateAt = unconfirmedSince + step + transport.commonLatency();
        retryAt = loop.now + step;
        boolean late = false;
        if (!unconfirmed()) {
            unconfirmedSince = loop.now;
            suspectFrom = loop.now;
            postponed = 0;
            cursor = preferred;
        } else if (loop.now < lateAt && awaits(preferred) && !anyAffected()) {
            // A retry would only add to the load that is the likely cause.
            retryAt = Math.min(retryAt, lateAt);
            if (lateAt - loop.now > step / 2) {
                postponed++;
            }
        } else {
            inFlight.stream().filter(attempt -> attempt.sent >= suspectFrom).forEach(Transport.Attempt::suspectRoute);
            suspectFrom = loop.now;
            alternatives = transport.alternatives(cursor, 1 + postponed);
            late = true;
            postponed = 0;
            cursor = alternatives.isEmpty() ? preferred : alternatives.get(alternatives.size() - 1);
        }
        alternatives.forEach(route -> startRenewal(route, true));
        if (regular) {
            regularStart = loop.now;
            deadline = Core.FOREVER;
            hasResult = false;
            latest.clear();
            prepareRegular();
        }
        // An only route may lead to a load balancer, where another connection reaches another gateway.
        if (late && alternatives.isEmpty()) {
            startRenewal(preferred, true);
        } else if (!awaits(preferred)) {
            startRenewal(preferred, false);
        }
        schedule();
    }

    private boolean awaits(Route route) {
        return latest.containsKey(route) && !latest.get(route).responded;
    }

    private void startRenewal(Route route, boolean retry) {
        if (unconfirmed()) {
            Renewal renewal = new Renewal(route, retry);
            latest.put(route, renewal);
            renew(renewal);
        }
    }

    /** One try at renewing, on one route. */
    final class Renewal {
        private final Route via;
        private final long started = loop.now;
        private final boolean mayPrefer = !hasResult;
        private final boolean retry; // it seeks another gateway than the preferred one
        private boolean responded;

        private Renewal(Route via, boolean retry) {
            this.via = via;
            this.retry = retry;
        }

        /** Reports whether no regular renewal has started later. */
        boolean current() {
            return started >= regularStart;
        }

        void send(String method, Map<String, Object> body, Consumer<Result> done) {
            inFlight.add(transport.attempt(via, method, body, Math.min(ttl, 30 * SECOND), result -> {
                responded = true;
                done.accept(result);
                warned &= unconfirmed();
                schedule();
            }));
        }

        /** Records that a response has results. If it has all, only the latest regular renewal can still be late. */
        void observe(boolean complete) {
            transport.observeRenewal(started, retry);
            if (complete) {
                unconfirmedSince = regularStart;
            }
        }

        /** Records that this renewal was the first to confirm something. The first result sets the preference. */
        void progress() {
            failure = null;
            if (mayPrefer && !hasResult) {
                hasResult = true;
                transport.prefer(via);
            }
        }

        /** Records why this renewal has left something unconfirmed. */
        void fail(MortiseException error) {
            loop.log(Level.DEBUG, "a renewal failed: " + error.getMessage());
            if (!unconfirmed()) {
                return;
            }
            if (error instanceof DeniedException || !(failure instanceof DeniedException)) {
                failure = error;
            }
        }
    }

    /** Stops renewing, and loses the remaining holds. */
    void stop(LossReason reason) {
        stopped = true;
        timer.stop();
        inFlight.forEach(Transport.Attempt::abort);
        List.copyOf(holds).forEach(hold -> hold.lose(reason));
        core.leases.remove(this);
    }

    /** Arranges that the lease stops once its holds have ended. */
    void retire() {}

    /** Adds an acquire, and returns its seq, which is 0 in the fast tier. */
    long admit(String name) {
        return 0;
    }

    /** Returns a request body with the fields that identify an acquire. */
    abstract Map<String, Object> sign(Map<String, Object> body, long seq);

    /** Records a response to an acquire. The tag may be empty. */
    void answered(long seq, String tag) {}

    /** Reports whether a renewal by tag can extend a hold. */
    boolean hasCurrentTag(Hold hold) {
        return false;
    }

    /** Records that the service has no hold or wait for an acquire. */
    void forget(long seq) {}

    /** Reports whether any hold must be named (H6). */
    boolean anyAffected() {
        return false;
    }

    /** Reports whether the latest regular renewal covers a hold, and still lacks its result. */
    boolean isUnconfirmed(Hold hold) {
        return unconfirmed();
    }

    /** Reports whether the latest regular renewal still lacks a result. */
    abstract boolean unconfirmed();

    /** Marks everything that needs a renewal as unconfirmed. */
    abstract void prepareRegular();

    /** Sends the calls for what is unconfirmed. */
    abstract void renew(Renewal renewal);

    /** Releases a hold that has just ended. The callback receives null if the service confirmed the release. */
    abstract void release(Hold hold, Consumer<MortiseException> done);

    /** Ends an acquire in the background (H9). The token is 0 unless the application has seen the grant. */
    abstract void discard(Request request, long seq, long token, long delay);

    /** Stops the lease, and frees its locks if that is possible within the request timeout. */
    abstract void close();
}
