package io.github.mortiselock;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * The result of a call, or a stage that depends on it. If the application completes any of them before the result is
 * delivered, the call is withdrawn. A plain dependent stage would skip its action, and leave a grant without an owner.
 */
sealed class CallFuture<T> extends CompletableFuture<T> permits PendingGrant {
    private final CallFuture<?> root;
    private final AtomicBoolean decided;
    /** Set on the root before the application receives it, unless the call was rejected before it started. */
    volatile Runnable withdraw = () -> {};

    CallFuture() {
        root = this;
        decided = new AtomicBoolean();
    }

    private CallFuture(CallFuture<?> root) {
        this.root = root;
        decided = root.decided;
    }

    void deliver(T value) {
        if (decided.compareAndSet(false, true) && !super.complete(value)) {
            withdraw.run();
        }
    }

    void fail(Throwable error) {
        if (decided.compareAndSet(false, true)) {
            super.completeExceptionally(error);
        }
    }

    @Override
    public <U> CompletableFuture<U> newIncompleteFuture() {
        return new CallFuture<>(root);
    }

    @Override
    public boolean cancel(boolean mayInterruptIfRunning) {
        return finish(preempt(), super.cancel(mayInterruptIfRunning));
    }

    @Override
    public boolean complete(T value) {
        return finish(preempt(), super.complete(value));
    }

    @Override
    public boolean completeExceptionally(Throwable error) {
        return finish(preempt(), super.completeExceptionally(error));
    }

    private boolean preempt() {
        boolean first = decided.compareAndSet(false, true);
        if (first) {
            root.withdraw.run();
        }
        return first;
    }

    private boolean finish(boolean preempted, boolean completed) {
        if (preempted) {
            root.cancel(false);
        }
        return completed;
    }
}
