package io.github.mortiselock;

import io.github.mortiselock.core.Hold;
import io.github.mortiselock.http.Engine;
import java.lang.System.Logger.Level;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * Records which thread or scope uses each hold of a client, in order to detect a thread that waits for itself and to
 * decide which locks a close may free. It is thread-safe.
 */
final class Owners {
    /** The user of a hold. The thread is null for an asynchronous scope. */
    record Owner(LockOptions options, Thread thread, boolean scope) {}

    private final Engine engine;
    private final Map<String, Map<Hold, Owner>> byName = new HashMap<>(); // guarded by the engine

    Owners(Engine engine) {
        this.engine = engine;
    }

    /** Sets or replaces the owner of a hold, until the hold is over. */
    void set(Hold hold, Owner owner) {
        engine.run(core -> {
            if (byName.computeIfAbsent(hold.name(), name -> new HashMap<>()).put(hold, owner) == null) {
                hold.whenOver(() -> remove(hold));
            }
        });
    }

    private void remove(Hold hold) {
        byName.computeIfPresent(hold.name(), (name, owners) -> {
            owners.remove(hold);
            return owners.isEmpty() ? null : owners;
        });
    }

    /** Reports whether work may rely on a hold while a thread closes the client. Call it with the engine's lock. */
    boolean mayBeInUse(Hold hold, Thread closer) {
        Owner owner = byName.getOrDefault(hold.name(), Map.of()).get(hold);
        return owner != null && (owner.scope || owner.thread != closer && owner.thread.isAlive());
    }

    /**
     * Throws an InvalidRequestException if an acquire would wait for a scope of the calling thread. It only warns of
     * the thread's other grants, because another thread may release them.
     */
    void checkReentry(String name, LockOptions options) {
        Thread thread = Thread.currentThread();
        List<Owner> own = engine.get(core -> byName.getOrDefault(name, Map.of()).entrySet().stream()
                .filter(entry -> !entry.getKey().over())
                .map(Map.Entry::getValue)
                .filter(owner -> owner.thread == thread && owner.options.tier() == options.tier())
                .toList());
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
