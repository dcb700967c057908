package io.github.mortiselock.core;

import io.github.mortiselock.DeniedException;
import io.github.mortiselock.Hook.Trace;
import io.github.mortiselock.LockLostException;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseException;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.EnumSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.function.Consumer;

/**
 * The state of a grant. Every input of the core first runs the timers that are due, so a hold has ended or is
 * suspended before anything can read or extend it after its deadline (H3, H4, H15).
 */
public final class Hold {
    /** Receives the events of a hold, as effects. */
    public interface Listener {
        /** Only a quarter of the TTL remains. */
        default void suspect() {}

        /** The hold has ended, by a release or otherwise, or a suspension has made it invalid. */
        default void invalidated(LockLostException cause) {}

        default void suspended() {}

        default void resumed() {}
    }

    private static final Set<LossReason> OUT_OF_TIME =
            EnumSet.of(LossReason.MAX_HOLD, LossReason.DEADLINE, LossReason.DENIED, LossReason.UNCONFIRMED);

    final Lease lease;
    final long seq;
    long deadline;
    /** All holds of its lockAll, or null. They share one list. */
    List<Hold> group;
    /** When the reservation of a claim expires. */
    long reservedUntil = Long.MAX_VALUE;

    private final Loop loop;
    private final Request request;
    private final long token;
    private final Loop.Timer timer;
    private final Set<Listener> listeners = new LinkedHashSet<>();
    private final long grantedAt;
    private Trace trace; // until the hold is over
    private Runnable onOver = () -> {};
    private long limit; // the end of the maximum hold
    private boolean suspect;
    private boolean suspended;
    private long suspendedAt = -1; // the deadline at which the latest suspension began
    private int period = 1;
    private boolean closing; // the client is closed, and renews the hold only until its work has stopped
    private boolean unused; // it has a minimum hold or a lock-delay, and no work has begun under it
    private LossReason ended;
    private String detail = "";

    Hold(Lease lease, Request request, long seq, long token, long deadline, Trace trace) {
        this.trace = trace;
        this.lease = lease;
        this.request = request;
        this.seq = seq;
        this.token = token;
        this.deadline = deadline;
        unused = request.provisional();
        loop = lease.loop;
        timer = loop.new Timer(this::update);
        grantedAt = loop.now;
        limit = loop.now + request.maxHold();
        lease.add(this);
        update();
    }

    public String name() {
        return request.name();
    }

    public long token() {
        return token;
    }

    /**
     * Records that work begins under some holds. A hold that ends before then is cancelled, which voids its minimum
     * hold and its lock-delay (H9).
     *
     * @return null, or the loss of a hold that has been cancelled. The work must then not begin.
     */
    public static LockLostException use(List<Hold> holds) {
        for (Hold hold : holds) {
            if (hold.unused && hold.over()) {
                return hold.cause();
            }
        }
        holds.forEach(hold -> hold.unused = false);
        return null;
    }

    boolean unused() {
        return unused;
    }

    /** Returns the token for a Release, or 0 if the hold must end by a Cancel. */
    long releaseToken() {
        return unused ? 0 : token;
    }

    /** Returns the time for which the hold is valid without another renewal, or 0. */
    public long remaining() {
        if (invalidity() != null) {
            return 0;
        }
        long end = request.continueFenced() ? Math.min(lossTime(), loop.now + lease.ttl) : deadline;
        return Math.min(end, limit) - loop.now;
    }

    /** Returns why the hold is not valid, or null. */
    public LockLostException cause() {
        return invalidity() == null ? null : error(invalidity());
    }

    private LossReason invalidity() {
        if (ended != null) {
            return ended;
        } else if (closing) {
            return LossReason.CLOSED;
        }
        return paused() ? LossReason.SUSPENDED : null;
    }

    /** Reports whether a suspension has interrupted the work. */
    private boolean paused() {
        return suspended && !request.continueFenced();
    }

    public boolean suspended() {
        return suspended;
    }

    /** Reports whether the hold will never be valid again. */
    public boolean over() {
        return ended != null || closing;
    }

    /** Returns a number that identifies the current period of unbroken validity, or 0 if the hold is not valid. */
    public int period() {
        return invalidity() == null ? period : 0;
    }

    /** Reports whether a suspension has begun since a time. */
    boolean suspendedSince(long time) {
        return suspendedAt >= time;
    }

    /** Adds a listener, which also learns of the current state. */
    public void listen(Listener listener) {
        if (over()) {
            notifyInvalidated(listener, invalidity());
            return;
        }
        listeners.add(listener);
        if (suspended) {
            notifySuspended(listener);
        } else if (suspect) {
            loop.notify(listener::suspect);
        }
    }

    public void unlisten(Listener listener) {
        listeners.remove(listener);
    }

    /**
     * Sets the one task that runs as soon as the hold is {@link #over}. Unlike a listener, it runs within the core's
     * step, so it must not block. It may run more than once.
     */
    public void whenOver(Runnable task) {
        onOver = task;
        if (over()) {
            task.run();
        }
    }

    /** Restarts the maximum hold. It has no effect on a hold that is not valid. */
    public void setMaxHold(long duration) {
        if (invalidity() == null) {
            limit = loop.now + duration;
            update();
        }
    }

    /**
     * Ends the hold. The first callback learns whether the service confirmed that in this call. The second runs instead
     * if the hold had stopped being valid.
     */
    public void release(Consumer<Boolean> done, Consumer<LockLostException> lost) {
        if (paused()) {
            lose(LossReason.DEADLINE);
        }
        if (ended == LossReason.RELEASED) {
            loop.notify(() -> done.accept(false));
        } else if (ended != null) {
            LockLostException cause = cause();
            loop.notify(() -> lost.accept(cause));
        } else {
            Trace pending = trace; // it waits for the release, which can find a loss (H21)
            Duration held = Duration.ofNanos(loop.now - grantedAt);
            Runnable unconfirmed = () -> {
                done.accept(false);
                pending.ended(held, LossReason.RELEASED);
            };
            lease.core.releases.add(unconfirmed);
            trace = Trace.NONE;
            end(LossReason.RELEASED); // H10
            warnIfOutlasted();
            lease.release(this, error -> {
                if (error instanceof LockLostException loss) {
                    loop.notify(() -> lost.accept(loss));
                } else if (closing) { // the work was told to stop, so it may be incomplete
                    LockLostException cause = error(LossReason.CLOSED);
                    loop.notify(() -> lost.accept(cause));
                } else {
                    loop.notify(() -> done.accept(error == null));
                }
                lease.core.releases.remove(unconfirmed);
                pending.ended(held, error instanceof LockLostException loss ? loss.lossReason() : LossReason.RELEASED);
            });
        }
    }

    private void warnIfOutlasted() {
        if (loop.now >= reservedUntil) {
            loop.log(Level.WARNING, "the claim of " + name() + " has outlasted its reservation by "
                    + (loop.now - reservedUntil) / Loop.MILLISECOND
                    + " ms; reserve for longer, or extend the reservation");
        }
    }

    /** Records that the service has extended the reservation of a claim, or ended it if millis is 0. */
    public void onReservationChanged(long millis) {
        if (millis > 0) {
            reservedUntil = Math.max(reservedUntil, loop.now + millis * Loop.MILLISECOND);
        } else if (loop.now < reservedUntil) {
            reservedUntil = Long.MAX_VALUE; // it has ended in time, and so never expires
        }
    }

    /** Records that some holds serve one piece of work. */
    public static void group(List<Hold> holds) {
        holds.forEach(hold -> hold.group = holds);
    }

    /** Ends all holds of one piece of work as lost if the time of one has run out, which has interrupted that work. */
    public static void loseAllIfInterrupted(List<Hold> holds) {
        loseIfInterrupted(holds, holds);
    }

    /** Is like {@link #loseAllIfInterrupted}, but ends only some of the holds. */
    static void loseIfInterrupted(List<Hold> holds, List<Hold> ending) {
        holds.stream()
                .map(hold -> hold.paused() ? LossReason.DEADLINE : hold.ended)
                .filter(OUT_OF_TIME::contains)
                .findFirst()
                .ifPresent(reason -> ending.forEach(hold -> hold.lose(reason)));
    }

    /**
     * Reports that the application can no longer reach the grant. Its work may still rely on the lock, so the hold ends
     * only if the application has called release, which fails if the heap is full.
     */
    public void onUnreachable(boolean releaseCalled) {
        if (ended == null && releaseCalled) {
            loop.log(Level.INFO, "releasing the abandoned grant of " + name());
            release(confirmed -> {}, lost -> {});
        } else if (ended == null) {
            loop.log(Level.WARNING, "the grant of " + name() + " was dropped without a release, and stays held");
        }
    }

    /** Makes the hold invalid because its client or term is closing, and frees its lock unless work may use it. */
    public void close(boolean inUse) {
        if (inUse && !unused) {
            listeners.forEach(listener -> notifyInvalidated(listener, LossReason.CLOSED));
            closing = true;
            endTrace(LossReason.CLOSED);
            listeners.clear();
            onOver.run();
        } else {
            lose(LossReason.CLOSED);
        }
    }

    /** Ends a hold that the application has not seen. A Cancel voids its minimum hold. */
    void abandon() {
        if (ended == null) {
            end(LossReason.RELEASED);
            lease.discard(request, seq, 0, 0);
        }
    }

    /** Applies a renewal, given the time at which it was sent and the deadline that it establishes. */
    void extend(long sent, long until) {
        if (ended != null || suspended && (sent < deadline || until - loop.now < lease.ttl / 3)) { // H17
            return;
        }
        if (closing && paused()) {
            return; // the work will not resume, so its release must keep the lock-delay
        }
        deadline = Math.max(deadline, until);
        if (suspended) {
            resume();
        }
        update();
    }

    /** Returns the time at which the hold is lost unless it is renewed (H15). */
    private long lossTime() {
        boolean maySuspend = request.maxSuspend() > 0 && lease.hasCurrentTag(this);
        return maySuspend ? deadline + request.maxSuspend() / 100 * 97 : deadline;
    }

    private void update() {
        if (ended != null) {
            return;
        }
        long lossTime = lossTime();
        long warning = deadline - lease.ttl / 4;
        if (loop.now >= Math.min(lossTime, limit)) {
            lose(limit < lossTime ? LossReason.MAX_HOLD : LossReason.DEADLINE);
        } else if (loop.now >= deadline) {
            suspend();
            timer.set(Math.min(lossTime, limit));
        } else {
            if (loop.now >= warning && !suspect) {
                lease.warn();
                trace.suspect();
                listeners.forEach(listener -> loop.notify(listener::suspect));
            }
            suspect = loop.now >= warning;
            timer.set(Math.min(suspect ? deadline : warning, limit));
        }
    }

    private void suspend() {
        if (!suspended) {
            suspended = true;
            suspendedAt = deadline;
            suspect = false;
            lease.core.suspensions.add();
            trace.suspended();
            listeners.forEach(this::notifySuspended);
        }
    }

    private void resume() {
        suspended = false;
        if (!request.continueFenced()) {
            period++;
        }
        lease.core.resumptions.add();
        trace.resumed(Duration.ofNanos(loop.now - suspendedAt));
        listeners.forEach(listener -> loop.notify(listener::resumed));
    }

    private void notifySuspended(Listener listener) {
        if (!request.continueFenced()) {
            notifyInvalidated(listener, LossReason.SUSPENDED);
        }
        loop.notify(listener::suspended);
    }

    void lose(LossReason reason) {
        if (ended != null) {
            return;
        }
        boolean interrupted = !unused && (reason != LossReason.CLOSED || paused());
        MortiseException failure = reason == LossReason.DEADLINE ? lease.failure : null;
        detail = failure == null ? "" : " (last renewal: " + failure.getMessage() + ")";
        end(failure instanceof DeniedException ? LossReason.DENIED : reason); // H14
        loop.log(reason == LossReason.CLOSED ? Level.DEBUG : Level.WARNING, message(ended));
        if (reason != LossReason.FAULT) {
            lease.discard(request, seq, releaseToken(), interrupted ? request.lockDelay() : 0);
        }
    }

    private void end(LossReason reason) {
        listeners.forEach(listener -> notifyInvalidated(listener, reason));
        endTrace(reason);
        ended = reason;
        suspended = false;
        timer.stop();
        lease.holds.remove(this);
        listeners.clear();
        onOver.run();
    }

    private void endTrace(LossReason reason) {
        trace.ended(Duration.ofNanos(loop.now - grantedAt), reason);
        trace = Trace.NONE;
    }

    private void notifyInvalidated(Listener listener, LossReason reason) {
        LockLostException cause = error(reason);
        loop.notify(() -> listener.invalidated(cause));
    }

    LockLostException error(LossReason reason) {
        return new LockLostException(message(reason), reason);
    }

    private String message(LossReason reason) {
        String state = switch (reason) {
            case SUSPENDED -> "suspended";
            case CLOSED -> "no longer valid, because the client is closed";
            default -> "no longer held: " + reason + detail;
        };
        return "the lock " + name() + " with token " + token + " is " + state;
    }
}
