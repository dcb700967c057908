package io.github.mortiselock.http;

import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Runs tasks so that one that blocks delays no other, without a thread for each task of a burst. It requests another
 * thread from an unbounded pool only once the previous one runs. At the thread limit, a task can stay pending until
 * {@link #resume} is called. Tasks also wait while the dispatcher's own limit of threads is in use.
 */
final class Dispatcher implements Executor {
    private final Executor pool;
    private final Semaphore threads;
    private final Queue<Runnable> tasks = new ConcurrentLinkedQueue<>();
    private final AtomicBoolean requested = new AtomicBoolean(); // a worker is about to run

    Dispatcher(Executor pool) {
        this(pool, Integer.MAX_VALUE);
    }

    Dispatcher(Executor pool, int maxThreads) {
        this.pool = pool;
        threads = new Semaphore(maxThreads);
    }

    /** Submits a task. At the thread limit it may throw OutOfMemoryError, and then the task does not run. */
    @Override
    public void execute(Runnable task) {
        tasks.add(task);
        try {
            requestWorker();
        } catch (OutOfMemoryError e) {
            if (tasks.remove(task)) {
                throw e;
            }
        }
    }

    /** Reports whether a task has not started yet. */
    boolean pending() {
        return !tasks.isEmpty();
    }

    /** Requests a thread for the pending tasks. At the thread limit it throws OutOfMemoryError. */
    void resume() {
        if (pending()) {
            requestWorker();
        }
    }

    private void requestWorker() {
        if (threads.availablePermits() > 0 && requested.compareAndSet(false, true)) {
            try {
                pool.execute(this::work);
            } catch (OutOfMemoryError e) {
                requested.set(false);
                throw e;
            }
        }
    }

    private void work() {
        requested.set(false);
        while (pending() && threads.tryAcquire()) { // a task that was added just before the release has no worker
            try {
                drain();
            } finally {
                threads.release();
            }
        }
    }

    private void drain() {
        for (Runnable task; (task = tasks.poll()) != null; ) {
            try {
                resume();
            } catch (OutOfMemoryError e) {
                // The remaining tasks wait for this thread, or for the next call of resume.
            }
            task.run();
            Thread.interrupted(); // an interrupt is for one task only
        }
    }
}
