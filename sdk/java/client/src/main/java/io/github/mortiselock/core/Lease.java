package io.github.mortiselock.core;

import static io.github.mortiselock.core.Loop.MILLISECOND;

import io.github.mortiselock.DeniedException;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.core.Renewer.Item;
import io.github.mortiselock.core.Renewer.Renewal;
import java.lang.System.Logger.Level;
import java.util.Collection;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;

/** A set of holds that are renewed together. */
abstract sealed class Lease permits Session, FastLease {
    final Core core;
    final Loop loop;
    final Transport transport;
    final long ttl;
    final Renewer renewer;
    final Set<Hold> holds = new LinkedHashSet<>();
    boolean stopped;
    /** Since a renewal last confirmed something: the latest denial, or else the latest error (H14). */
    MortiseException failure;
    /** Whether the log has reported the current outage. */
    boolean warned;

    Lease(Core core, long ttl) {
        this.core = core;
        this.ttl = ttl;
        loop = core.loop;
        transport = core.transport;
        renewer = new Renewer(this);
    }

    /** Returns the deadline that a response establishes (H2). */
    static long leaseEnd(Result result) {
        return result.sent() + result.body().number("lease_for_ms") * MILLISECOND / 100 * 97 - 25 * MILLISECOND;
    }

    final void startRenewals() {
        core.leases.add(this);
        renewer.schedule();
    }

    void add(Hold hold) {
        holds.add(hold);
        renewer.renewInTime(hold);
        startRenewals();
    }

    /** Extends a hold by the response that has renewed it, after its item is settled. */
    final void extend(Hold hold, Result result) {
        hold.extend(result.sent(), leaseEnd(result));
        if (holds.contains(hold)) {
            renewer.renewInTime(hold);
        }
    }

    /** Logs that renewals are late, once until no item is missing. */
    final void warn() {
        if (!warned) {
            warned = true;
            Failover.Gateway preferred = transport.failover.preferred;
            String silence = "no response from " + (preferred == null ? "any gateway" : preferred.route);
            loop.log(Level.WARNING, "renewals are late: " + (failure == null ? silence : failure.getMessage()));
        }
    }

    /** Records why a renewal has left some of its items without a result. */
    final void onFailure(List<? extends Item> items, MortiseException error) {
        loop.log(Level.DEBUG, "a renewal failed: " + error.getMessage());
        boolean hidesDenial = failure instanceof DeniedException && !(error instanceof DeniedException);
        if (!hidesDenial && items.stream().anyMatch(renewer::isMissing)) {
            failure = error;
        }
    }

    /** Stops renewing, and loses the remaining holds. */
    void stop(LossReason reason) {
        stopped = true;
        renewer.stop();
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

    /** Records that an acquire is about to confirm its grant (H7). */
    void confirming(long seq) {}

    /** Reports whether a renewal by tag can extend a hold. */
    final boolean hasCurrentTag(Hold hold) {
        return itemOf(hold) instanceof Renewer.Tag;
    }

    /** Records that the service has no hold or wait for an acquire. */
    void forget(long seq) {}

    /** Returns the item whose result extends a hold. */
    abstract Item itemOf(Hold hold);

    /** Returns all items of a round that starts now. */
    abstract Set<Item> beginRound();

    /** Sends the requests for some items. */
    abstract void renew(Renewal renewal, Collection<Item> items);

    /** Releases a hold that has just ended. The callback receives null if the service confirmed the release. */
    abstract void release(Hold hold, Consumer<MortiseException> done);

    /** Ends an acquire in the background (H9). The token is 0 unless the application has seen the grant. */
    abstract void discard(Request request, long seq, long token, long delay);
}
