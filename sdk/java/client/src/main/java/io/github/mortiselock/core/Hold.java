package io.github.mortiselock.core;

import io.github.mortiselock.DeniedException;
import io.github.mortiselock.LockLostException;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseException;
import java.lang.System.Logger.Level;
import java.util.LinkedHashSet;
import java.util.Set;
import java.util.function.Consumer;

/**
 * The state of a grant. Every input of the core first runs the timers that are due, so a hold has ended before anything
 * can read or extend it after its deadline (H3, H4).
 */
public final class Hold {
    /** Receives the events of a hold, as effects. */
    public interface Listener {
        /** Less than half of the TTL remains. */
        default void suspect() {}

        /** The hold has ended, by a release or otherwise. */
        default void ended(LockLostException cause) {}
    }

    final long seq;
    long deadline;

    private final Lease lease;
    private final Loop loop;
    private final Request request;
    private final long token;
    private final Loop.Timer timer;
    private final Set<Listener> listeners = new LinkedHashSet<>();
    private long limit; // the end of the maximum hold
    private boolean suspect;
    private LossReason ended;
    private String detail = "";

    Hold(Lease lease, Request request, long seq, long token, long deadline) {
        this.lease = lease;
        this.request = request;
        this.seq = seq;
        this.token = token;
        this.deadline = deadline;
        loop = lease.loop;
        timer = loop.new Timer(this::update);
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

    /** Returns the time for which the lock is held without another renewal, or 0 once the hold has ended. */
    public long remaining() {
        return ended != null ? 0 : Math.min(deadline, limit) - loop.now;
    }

    /** Returns why the hold has ended, or null. */
    public LockLostException cause() {
        return ended == null ? null : error(ended);
    }

    /** Adds a listener, which also learns of the current state. */
    public void listen(Listener listener) {
        if (ended != null) {
            notifyEnded(listener, ended);
        } else if (listeners.add(listener) && suspect) {
            loop.notify(listener::suspect);
        }
    }

    public void unlisten(Listener listener) {
        listeners.remove(listener);
    }

    /** Restarts the maximum hold. It has no effect on a hold that has ended. */
    public void setMaxHold(long duration) {
        limit = loop.now + duration;
        update();
    }

    /**
     * Ends the hold. The first callback learns whether the service confirmed that in this call. The second runs instead
     * if the hold had been lost.
     */
    public void release(Consumer<Boolean> done, Consumer<LockLostException> lost) {
        if (ended == LossReason.RELEASED) {
            loop.notify(() -> done.accept(false));
        } else if (ended != null) {
            LockLostException cause = cause();
            loop.notify(() -> lost.accept(cause));
        } else {
            Runnable unconfirmed = () -> done.accept(false);
            lease.core.releases.add(unconfirmed);
            end(LossReason.RELEASED); // H10
            lease.release(this, error -> {
                if (error instanceof LockLostException loss) {
                    loop.notify(() -> lost.accept(loss));
                } else {
                    loop.notify(() -> done.accept(error == null));
                }
                lease.core.releases.remove(unconfirmed);
            });
        }
    }

    /**
     * Reports that the application can no longer reach the grant. Its work may still rely on the lock, so the hold ends
     * only if the application has tried to end it.
     */
    public void onUnreachable(boolean unwanted) {
        if (ended == null && unwanted) {
            loop.log(Level.INFO, "releasing the abandoned grant of " + name());
            release(confirmed -> {}, lost -> {});
        } else if (ended == null) {
            loop.log(Level.WARNING, "the grant of " + name() + " was dropped without a release, and stays held");
        }
    }

    /** Ends a hold that the application has not seen. A Cancel voids its minimum hold. */
    void abandon() {
        if (ended == null) {
            end(LossReason.RELEASED);
            lease.discard(request, seq, lease instanceof FastLease ? token : 0, 0);
        }
    }

    void extend(long until) {
        deadline = ended == null ? Math.max(deadline, until) : deadline;
        update();
    }

    private void update() {
        long warning = deadline - lease.ttl / 2;
        if (ended != null) {
            return;
        } else if (loop.now >= Math.min(deadline, limit)) {
            lose(limit < deadline ? LossReason.MAX_HOLD : LossReason.DEADLINE);
            return;
        } else if (loop.now >= warning && !suspect) {
            lease.warn();
            listeners.forEach(listener -> loop.notify(listener::suspect));
        }
        suspect = loop.now >= warning;
        timer.set(Math.min(suspect ? deadline : warning, limit));
    }

    void lose(LossReason reason) {
        if (ended != null) {
            return;
        }
        MortiseException failure = reason == LossReason.DEADLINE ? lease.failure : null;
        detail = failure == null ? "" : " (last renewal: " + failure.getMessage() + ")";
        end(failure instanceof DeniedException ? LossReason.DENIED : reason); // H14
        loop.log(reason == LossReason.CLOSED ? Level.DEBUG : Level.WARNING, message(ended));
        if (reason != LossReason.FAULT) {
            lease.discard(request, seq, token, request.lockDelay());
        }
    }

    private void end(LossReason reason) {
        listeners.forEach(listener -> notifyEnded(listener, reason));
        ended = reason;
        timer.stop();
        lease.holds.remove(this);
        listeners.clear();
    }

    private void notifyEnded(Listener listener, LossReason reason) {
        LockLostException cause = error(reason);
        loop.notify(() -> listener.ended(cause));
    }

    LockLostException error(LossReason reason) {
        return new LockLostException(message(reason), reason);
    }

    private String message(LossReason reason) {
        return "the lock " + name() + " with token " + token + " is no longer held: " + reason + detail;
    }
}
