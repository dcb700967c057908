package io.github.mortiselock;

import io.github.mortiselock.Hook.Trace;
import io.github.mortiselock.http.Faults;
import io.github.mortiselock.http.Pinned;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;

/** Runs the traces of a client's hooks on a thread of their own, so that they can neither block nor fail the core. */
final class Observer {
    static final int MAX_BACKLOG = 10_000; // events

    private final List<Hook> hooks;
    private final AtomicBoolean skipped = new AtomicBoolean();
    private final ThreadPoolExecutor events;

    Observer(List<Hook> hooks, ThreadFactory threads) {
        this.hooks = List.copyOf(hooks);
        events = new ThreadPoolExecutor(0, 1, 5, TimeUnit.SECONDS, new LinkedBlockingQueue<>(), threads);
    }

    /** Calls the hooks, and returns a trace for the core, which only queues the events. The trace own gets them too. */
    Trace start(Hook.AcquireInfo info, Trace own) {
        if (hooks.isEmpty() && own == Trace.NONE) {
            return Trace.NONE;
        }
        // Whole acquires are skipped, so that each observed grant also has its end.
        if (events.getQueue().size() >= MAX_BACKLOG) {
            if (!skipped.getAndSet(true)) {
                Faults.log(Level.WARNING,
                        "the hook fell " + MAX_BACKLOG + " events behind, so some acquires were not observed", null);
            }
            return Trace.NONE;
        }
        QueuedTrace queued = new QueuedTrace();
        queued.traces.add(own);
        for (Hook hook : hooks) {
            Faults.isolate(() -> queued.traces.add(Objects.requireNonNullElse(hook.start(info), Trace.NONE)));
        }
        return queued;
    }

    /** Waits up to a second for the pending events, and makes the thread end as soon as it is idle. */
    void close() {
        if (hooks.isEmpty()) {
            return;
        }
        CountDownLatch delivered = new CountDownLatch(1);
        execute(delivered::countDown);
        Pinned.run(() -> events.setKeepAliveTime(1, TimeUnit.NANOSECONDS));
        try {
            delivered.await(1, TimeUnit.SECONDS);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    private void execute(Runnable task) {
        try {
            Pinned.run(() -> events.execute(task));
        } catch (OutOfMemoryError e) {
            // At the thread limit the task stays queued, and the next one starts the thread.
        }
    }

    private final class QueuedTrace implements Trace {
        final List<Trace> traces = new ArrayList<>();

        private void post(Consumer<Trace> event) {
            execute(() -> traces.forEach(trace -> Faults.isolate(() -> event.accept(trace))));
        }

        @Override
        public void queued(String holder) {
            post(trace -> trace.queued(holder));
        }

        @Override
        public void acquired(long token, Duration waited, RuntimeException error) {
            post(trace -> trace.acquired(token, waited, error));
        }

        @Override
        public void suspect() {
            post(trace -> trace.suspect());
        }

        @Override
        public void suspended() {
            post(trace -> trace.suspended());
        }

        @Override
        public void resumed(Duration suspended) {
            post(trace -> trace.resumed(suspended));
        }

        @Override
        public void ended(Duration held, LossReason reason) {
            post(trace -> trace.ended(held, reason));
        }
    }
}
