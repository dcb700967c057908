package io.github.mortiselock.integration;

import io.github.mortiselock.Grant;
import io.github.mortiselock.LockHeldException;
import io.github.mortiselock.LockLostException;
import io.github.mortiselock.LockOptions;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.integration.MortiseLockRegistry.Hold;
import io.github.mortiselock.integration.MortiseLockRegistry.Owner;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;

/**
 * A lock that a thread owns and can re-enter. Threads of all processes acquire it in FIFO order.
 *
 * <p>Acquires can fail with a {@link MortiseException}. Once the lock is lost, re-entering it and the last
 * {@link #unlock} throw a {@link LockLostException}; after that unlock, the thread can acquire it again.
 */
public final class MortiseLock implements Lock {
    private final MortiseLockRegistry registry;
    private final String name;

    MortiseLock(MortiseLockRegistry registry, String name) {
        this.registry = registry;
        this.name = name;
    }

    /**
     * Returns the calling thread's grant, which has the fencing token and signals the loss of the lock.
     *
     * @throws IllegalMonitorStateException if the thread does not own the lock
     */
    public Grant grant() {
        return hold().grant();
    }

    @Override
    public void lock() {
        acquireUninterruptibly(LockOptions.exclusive());
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        checkInterrupt();
        if (!reenter()) {
            enter(registry.client.lock(name));
        }
    }

    @Override
    public boolean tryLock() {
        try {
            acquireUninterruptibly(LockOptions.exclusive().withTimeout(Duration.ZERO));
            return true;
        } catch (LockHeldException e) {
            return false;
        }
    }

    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        checkInterrupt();
        if (reenter()) {
            return true;
        }
        Duration timeout = Duration.ofNanos(Math.max(unit.toNanos(time), 0));
        Optional<Grant> grant = registry.client.tryLock(name, LockOptions.exclusive().withTimeout(timeout));
        grant.ifPresent(this::enter);
        return grant.isPresent();
    }

    @Override
    public void unlock() {
        Hold hold = hold();
        if (hold.count() > 1) {
            registry.holds.put(owner(), new Hold(hold.grant(), hold.count() - 1));
        } else {
            registry.holds.remove(owner());
            hold.grant().release();
        }
    }

    /** Throws UnsupportedOperationException. */
    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("a distributed lock has no conditions");
    }

    private void acquireUninterruptibly(LockOptions options) {
        try {
            if (!reenter()) {
                enter(registry.client.lockAsync(name, options).join());
            }
        } catch (CompletionException e) {
            throw (MortiseException) e.getCause().fillInStackTrace();
        }
    }

    private void enter(Grant grant) {
        registry.holds.put(owner(), new Hold(grant, 1));
    }

    private boolean reenter() {
        Hold hold = registry.holds.get(owner());
        if (hold != null) {
            hold.grant().check();
            registry.holds.put(owner(), new Hold(hold.grant(), hold.count() + 1));
        }
        return hold != null;
    }

    private Hold hold() {
        Hold hold = registry.holds.get(owner());
        if (hold == null) {
            throw new IllegalMonitorStateException("the thread does not own the lock " + name);
        }
        return hold;
    }

    private Owner owner() {
        return new Owner(name, Thread.currentThread());
    }

    private static void checkInterrupt() throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof MortiseLock lock && lock.registry == registry && lock.name.equals(name);
    }

    @Override
    public int hashCode() {
        return name.hashCode();
    }

    @Override
    public String toString() {
        return "MortiseLock[" + name + "]";
    }
}
