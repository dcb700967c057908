package io.github.mortiselock;

import io.github.mortiselock.core.Hold;
import io.github.mortiselock.http.Engine;
import java.lang.System.Logger.Level;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;

/**
 * Records which thread or scope uses each hold of a client, in order to detect a thread that waits for itself and to
 * decide which locks a close may free. It is thread-safe.
 */
final class Owners {
    /** The user of a hold. The thread is null for an asynchronous scope. */
    record Owner(LockOptions options, Thread thread, boolean scope) {}

    private record Use(String name, Thread thread) {}

    private final Engine engine; // guards both maps
    private final Map<Hold, Owner> byHold = new HashMap<>();
    /** It lets an acquire ignore the other threads' holds, of which a shared lock can have thousands. */
    private final Map<Use, Set<Hold>> byUse = new HashMap<>();

    Owners(Engine engine) {
        this.engine = engine;
    }

    /** Sets or replaces the owner of a hold, until the hold is over. */
    void set(Hold hold, Owner owner) {
        engine.run(core -> {
            remove(hold);
            byHold.put(hold, owner);
            byUse.computeIfAbsent(new Use(hold.name(), owner.thread), use -> new HashSet<>()).add(hold);
            hold.whenOver(() -> remove(hold));
        });
    }

    private void remove(Hold hold) {
        Owner owner = byHold.get(hold);
        if (owner != null) {
            byUse.computeIfPresent(new Use(hold.name(), owner.thread), (use, holds) -> {
                holds.remove(hold);
                return holds.isEmpty() ? null : holds;
            });
            byHold.remove(hold);
        }
    }

    private List<Owner> ownersOf(Use use, Tier tier) {
        return byUse.getOrDefault(use, Set.of()).stream()
                .filter(hold -> !hold.over())
                .map(byHold::get)
                .filter(owner -> owner.options.tier() == tier)
                .toList();
    }

    /** Reports whether work may rely on a hold while a thread closes the client. Call it with the engine's lock. */
    boolean mayBeInUse(Hold hold, Thread closer) {
        Owner owner = byHold.get(hold);
        return owner != null && (owner.scope || owner.thread != closer && owner.thread.isAlive());
    }

    /** Returns a trace that warns if a counted acquire queues while the calling thread holds permits of its lock. */
    Hook.Trace warningOfOwnPermits(Hook.AcquireInfo info) {
        Use use = new Use(info.name(), Thread.currentThread());
        if (info.mode() != Mode.COUNTED || engine.get(core -> ownersOf(use, Tier.STRICT)).isEmpty()) {
            return Hook.Trace.NONE;
        }
        return new Hook.Trace() {
            @Override
            public void queued(String holder) {
                engine.log(Level.WARNING, "the thread " + use.thread.getName() + " waits for " + use.name
                        + ", of which it holds permits, and locks are not reentrant", null);
            }
        };
    }

    /** Throws an InvalidRequestException if the scopes of the calling thread leave too few names of a pool. */
    void checkReentry(Pool pool) {
        Thread thread = Thread.currentThread();
        long held = engine.get(core -> pool.names().stream()
                .filter(name -> ownersOf(new Use(name, thread), Tier.STRICT).stream().anyMatch(Owner::scope))
                .count());
        if (pool.names().size() - held < pool.count()) {
            throw new InvalidRequestException("the thread " + thread.getName() + " already holds " + held + " of the "
                    + pool.names().size() + " names, and locks are not reentrant", "NOT_REENTRANT");
        }
    }

    /**
     * Throws an InvalidRequestException if an acquire would wait for a scope of the calling thread. It only warns of
     * the thread's other grants, because another thread may release them.
     */
    void checkReentry(String name, LockOptions options) {
        Thread thread = Thread.currentThread();
        List<Owner> own = engine.get(core -> ownersOf(new Use(name, thread), options.tier()));
        if (!options.conflictsWith(own.stream().map(Owner::options).toList())) {
            return;
        }
        String message = "the thread " + thread.getName() + " already holds " + name + ", and locks are not reentrant";
        if (options.conflictsWith(own.stream().filter(Owner::scope).map(Owner::options).toList())) {
            throw new InvalidRequestException(message, "NOT_REENTRANT");
        }
        engine.log(Level.WARNING, message + "; the acquire waits until that grant is released", null);
    }
}
