package io.github.mortiselock.integration;

import io.github.mortiselock.Grant;
import io.github.mortiselock.LockHeldException;
import io.github.mortiselock.LockLostException;
import io.github.mortiselock.LockOptions;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.integration.MortiseLockRegistry.Hold;
import io.github.mortiselock.integration.MortiseLockRegistry.Owner;
import java.time.Duration;
import java.util.ConcurrentModificationException;
import java.util.Optional;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import org.springframework.dao.CannotAcquireLockException;

/**
 * A lock that a thread owns and can re-enter. Threads of all processes acquire it in FIFO order.
 *
 * <p>It throws the exceptions of Spring's JDBC registry, with a {@link MortiseException} as their cause. An acquire
 * fails with a {@link CannotAcquireLockException}, as does re-entering a lost lock. The last {@link #unlock} of a lost
 * lock throws a {@link ConcurrentModificationException}; the thread can then acquire it again.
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
        acquireUninterruptibly(registry.options);
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        checkInterrupt();
        try {
            if (!reenter(Duration.ZERO)) {
                enter(registry.client.lock(name, registry.options));
            }
        } catch (MortiseException e) {
            throw cannotAcquire(e);
        }
    }

    @Override
    public boolean tryLock() {
        return acquireUninterruptibly(registry.options.withTimeout(Duration.ZERO));
    }

    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        checkInterrupt();
        Duration timeout = Duration.ofNanos(Math.max(unit.toNanos(time), 0));
        if (reenter(timeout)) {
            return true;
        }
        try {
            Optional<Grant> grant = registry.client.tryLock(name, registry.options.withTimeout(timeout));
            grant.ifPresent(this::enter);
            return grant.isPresent();
        } catch (MortiseException e) {
            throw cannotAcquire(e);
        }
    }

    @Override
    public void unlock() {
        Hold hold = hold();
        if (hold.count() > 1) {
            registry.holds.put(owner(), new Hold(hold.grant(), hold.count() - 1));
            return;
        }
        registry.holds.remove(owner());
        try {
            registry.release(hold.grant());
        } catch (LockLostException e) {
            throw new ConcurrentModificationException(e.getMessage(), e);
        }
    }

    /** Throws UnsupportedOperationException. */
    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("a distributed lock has no conditions");
    }

    private boolean acquireUninterruptibly(LockOptions options) {
        try {
            if (!reenter(Duration.ZERO)) {
                enter(registry.client.lockAsync(name, options).join());
            }
            return true;
        } catch (CompletionException e) {
            if (e.getCause() instanceof LockHeldException) {
                return false;
            }
            throw cannotAcquire(e.getCause());
        }
    }

    private CannotAcquireLockException cannotAcquire(Throwable cause) {
        return new CannotAcquireLockException("cannot lock " + name + ": " + cause.getMessage(), cause);
    }

    private void enter(Grant grant) {
        try {
            grant.beginScope();
        } catch (LockLostException e) {
            registry.endMinHold(grant);
            grant.releaseAsync();
            throw cannotAcquire(e);
        }
        registry.holds.put(owner(), new Hold(grant, 1));
    }

    /** Re-enters the lock if the thread owns it. A timeout of zero stands for the request timeout. */
    private boolean reenter(Duration timeout) {
        Hold hold = registry.holds.get(owner());
        if (hold == null) {
            return false;
        }
        try {
            registry.renew(hold.grant(), timeout);
        } catch (MortiseException e) {
            throw cannotAcquire(e);
        }
        registry.holds.put(owner(), new Hold(hold.grant(), hold.count() + 1));
        return true;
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
