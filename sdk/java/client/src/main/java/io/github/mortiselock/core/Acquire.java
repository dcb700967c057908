package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;

import io.github.mortiselock.Hook.Trace;
import io.github.mortiselock.LockHeldException;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.Reservation;
import io.github.mortiselock.UnavailableException;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CancellationException;
import java.util.function.Consumer;

/** One call for a lock, from its start to its grant or failure. It may use several seqs and sessions (H8). */
final class Acquire implements Core.Operation, Call.Source {
    private final Core core;
    private final Loop loop;
    private final Request request;
    private final Consumer<Hold> granted;
    private final Consumer<MortiseException> failed;
    private final long waitUntil;
    private final boolean poll;
    private final Loop.Timer limit;
    private final Loop.Timer nextTry; // of a claim, which cannot queue

    /** The attempts that were sent and not rejected. Without any, the acquire cannot exist and has no seq (H8). */
    private long attempts;
    private long seq;
    private long token; // of the provisional grant that the next attempt confirms, or 0
    private Lease lease; // null while it waits for a session, and once it has a result
    private Call call;
    private Json busy; // the latest response that reported the lock as busy, or null
    private boolean justBusy;
    private int busyTries;
    private long staleUntil;
    private Hold hold;
    private Trace trace; // until the acquire has a result

    Acquire(Core core, Request request, Trace trace, Consumer<Hold> granted, Consumer<MortiseException> failed) {
        this.core = core;
        this.request = request;
        this.trace = trace;
        this.granted = granted;
        this.failed = failed;
        loop = core.loop;
        waitUntil = loop.now + request.timeout();
        poll = request.fastTtl() == 0 && request.timeout() > 0 && !request.isClaim();
        nextTry = loop.new Timer(this::start);
        limit = loop.new Timer(this::giveUp);
        limit.set(request.timeout() > 0 ? waitUntil : core.transport.soon(Core.FOREVER));
    }

    /** Starts with a new seq, or in the fast tier with a new token. */
    void start() {
        leave();
        attempts = 0;
        token = 0;
        staleUntil = Core.FOREVER;
        lease = fast() ? new FastLease(core, request.fastTtl()) : core.usableSession();
        if (lease == null) {
            core.awaitSession(this);
        } else {
            send();
        }
    }

    private void send() {
        call = core.transport.call("Acquire", this, Core.FOREVER, this::onResult);
        call.endsAtPushback = request.timeout() == 0;
        call.backendUntil = waitUntil;
        if (lease instanceof FastLease fastLease) {
            call.onLateResult = result -> onLateResult(fastLease, result);
        }
    }

    /** Releases an abandoned fast token again, because the earlier release may have overtaken the attempt. */
    private void onLateResult(FastLease sentIn, Result result) {
        boolean abandoned = sentIn != lease && (hold == null || sentIn != hold.lease);
        if (abandoned && (result.error() == null ? result.body().bool("granted") : !result.rejected())) {
            sentIn.discard(request, 0, 0, 0);
        }
    }

    boolean isConfirming() {
        return token != 0 && lease != null;
    }

    boolean uses(Session session) {
        return lease == session;
    }

    /** A fast wait gets no interim reply, so it blocks only at a gateway that has just responded. */
    private long nextWait() {
        long full = core.transport.timing.period() / 3;
        if (poll) {
            return full;
        }
        long least = fast() && request.timeout() > 0 ? MILLISECOND : 0; // joins the gateway's line
        return justBusy ? Math.max(Math.min(waitUntil - loop.now, full), least) : least;
    }

    @Override
    public boolean skipsSlot() {
        return justBusy && nextWait() > MILLISECOND;
    }

    @Override
    public boolean fast() {
        return request.fastTtl() > 0;
    }

    @Override
    public boolean mayExist() {
        return attempts > 0;
    }

    @Override
    public void onRejected() {
        if (--attempts == 0) {
            lease.forget(seq);
        }
    }

    @Override
    public Map<String, Object> body() {
        Map<String, Object> body = new HashMap<>(request.fields());
        if (!mayExist()) {
            if (!fast() && lease != core.usableSession()) { // the acquire starts again with a new session
                throw new MortiseException("the session has ended", "SESSION_ENDED", Duration.ZERO);
            }
            seq = lease.admit(request.name());
            body.put("first_attempt", true);
        }
        attempts++;
        long wait = nextWait();
        justBusy = false;
        body.put("poll", poll);
        body.put("wait_ms", (wait + MILLISECOND - 1) / MILLISECOND);
        if (request.provisional()) {
            body.put("provisional", true);
        }
        if (token != 0) {
            body.put("token", token);
        }
        return lease.sign(body, seq);
    }

    @Override
    public void onQueued(Json response) {
        lease.answered(seq, response.string("tag"));
        noteBusy(response);
    }

    private void onResult(Result result) {
        if (result.error() != null) {
            onError(result);
            return;
        }
        lease.answered(seq, result.body().string("tag"));
        if (!result.body().bool("granted")) {
            onBusy(result.body());
        } else if (request.provisional() && token == 0) { // H7
            token = result.body().number("token");
            lease.confirming(seq);
            send();
        } else {
            onGrant(result);
        }
    }

    private void onError(Result result) {
        boolean restart = result.failedWith("HOLD_ENDED", "STALE_REQUEST", "CANCELLED"); // H8
        if (lease instanceof Session session && session.retireIfOver(result)) {
            // A new session cannot help if the gateways have never accepted this one.
            restart = session.worked || result.failedWith("SESSION_ENDED", "SESSION_COPIED");
        }
        if (restart && !(result.error() instanceof UnavailableException)) {
            start();
        } else {
            fail(result.error());
        }
    }

    private void onGrant(Result result) {
        long deadline = Lease.leaseEnd(result);
        staleUntil = core.transport.soon(staleUntil);
        if (lease instanceof FastLease fastLease && fastLease.exceedsCapacity()) {
            fail(FastLease.capacityError());
        } else if (deadline - loop.now > lease.ttl / 3) { // H7
            long grantedToken = result.body().number("token");
            Trace holdTrace = trace;
            report(fast() ? 0 : grantedToken, null); // the token alone releases a fast lock
            Hold created = new Hold(lease, request, seq, grantedToken, deadline, holdTrace);
            if (request.isClaim()) {
                Duration reserved = Reservations.of(result.body()).map(Reservation::remaining).orElse(Duration.ZERO);
                created.reservedUntil = loop.now + reserved.toNanos();
            }
            limit.stop();
            hold = created;
            lease = null;
            loop.notify(() -> granted.accept(created));
            core.operations.remove(this);
        } else if (loop.now < staleUntil) {
            send();
        } else {
            core.transport.warnUnavailable(() ->
                    new UnavailableException("every grant arrived with too little of its lease left; raise the TTL"));
            start(); // passes the lock on, because other clients may be able to use it
        }
    }

    private void report(long fencingToken, RuntimeException error) {
        trace.acquired(fencingToken, Duration.ofNanos(loop.now - (waitUntil - request.timeout())), error);
        trace = Trace.NONE;
    }

    private void noteBusy(Json response) {
        if (busy == null && request.timeout() > 0) {
            trace.queued(response.string("holder"));
        }
        busy = response;
    }

    private void onBusy(Json response) {
        // A fast wait keeps its token, under which an earlier attempt can still be granted.
        boolean waiting = fast() ? loop.now < waitUntil : response.bool("queued");
        noteBusy(response);
        justBusy = !request.isClaim();
        if (!waiting) {
            lease.forget(seq);
            lease = null;
        }
        if (loop.now >= waitUntil) {
            giveUp();
        } else if (waiting) {
            send();
        } else if (request.isClaim()) {
            nextTry.set(loop.now + Timing.backoff(busyTries++, loop.random));
        } else {
            start();
        }
    }

    /** Fails the acquire at its limit. Its cleanup continues in the background. */
    private void giveUp() {
        if (busy == null) {
            fail(lease == null ? core.openFailure() : call.failure());
            return;
        }
        String holder = busy.string("holder");
        String state = holder.isEmpty() ? "held" : "held by " + holder;
        Reservation reservation = Reservations.of(busy).orElse(null);
        if (!busy.string("paused").isEmpty()) {
            state = busy.string("paused");
        } else if (reservation != null && holder.isEmpty()) {
            long seconds = reservation.remaining().plusMillis(999).toSeconds();
            state = "reserved by " + reservation.client() + " for another " + seconds + " s";
        }
        String message = "the lock " + request.name() + " is " + state;
        fail(new LockHeldException(message, holder, busy.string("value"), reservation));
    }

    /** Ends the current seq or fast token (H9). */
    private void leave() {
        nextTry.stop();
        core.sessionWaiters.remove(this);
        boolean awaitsOnlyReply = attempts == 1 && call.hasUnansweredAttempt();
        if (call != null) {
            call.cancel();
        }
        if (awaitsOnlyReply && lease instanceof Session session) {
            call.onLateAnswer = session.cancelAfterReply(seq);
        } else if (lease != null && mayExist()) {
            lease.discard(request, seq, 0, 0);
        }
        lease = null;
    }

    @Override
    public void fail(MortiseException error) {
        if (core.operations.contains(this)) {
            loop.notify(() -> failed.accept(error));
            report(0, error);
            withdraw();
        }
    }

    @Override
    public void withdraw() {
        if (trace != Trace.NONE) {
            report(0, new CancellationException("the acquire was cancelled"));
        }
        core.operations.remove(this);
        limit.stop();
        leave();
        if (hold != null) {
            hold.abandon();
        }
    }
}
