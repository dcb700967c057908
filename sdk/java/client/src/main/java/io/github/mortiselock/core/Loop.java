package io.github.mortiselock.core;

import java.lang.System.Logger.Level;
import java.util.LinkedList;
import java.util.Queue;
import java.util.TreeSet;
import java.util.random.RandomGenerator;

/** The time, timers, randomness and pending effects that all parts of the core share. */
final class Loop {
    static final long MILLISECOND = 1_000_000;
    static final long SECOND = 1000 * MILLISECOND;

    private static final int MAX_DEFERRABLE_RUNS = 64;

    final RandomGenerator random;
    final Queue<Effect> effects = new LinkedList<>(); // an ArrayDeque that fails to grow loses its elements
    long now;
    private final TreeSet<Timer> timers = new TreeSet<>();
    private final TreeSet<Timer> deferrableTimers = new TreeSet<>();
    private long lastId;

    Loop(RandomGenerator random) {
        this.random = random;
    }

    long nextId() {
        return ++lastId;
    }

    /** Sets the time, and runs the timers that are due, except those that are deferrable. */
    void advance(long time) {
        now = Math.max(now, time);
        while (hasDueTimer()) {
            timers.pollFirst().action.run();
        }
    }

    /** Runs only some of the deferrable timers that are due, so that other inputs get a turn. */
    void runDeferrable() {
        for (int i = 0; i < MAX_DEFERRABLE_RUNS && earliest(deferrableTimers) <= now; i++) {
            deferrableTimers.pollFirst().action.run();
        }
    }

    boolean hasDueTimer() {
        return earliest(timers) <= now;
    }

    long nextTimer() {
        return Math.min(earliest(timers), earliest(deferrableTimers));
    }

    private static long earliest(TreeSet<Timer> queue) {
        return queue.isEmpty() ? Long.MAX_VALUE : queue.first().at;
    }

    void stopTimers() {
        timers.clear();
        deferrableTimers.clear();
    }

    void notify(Runnable task) {
        effects.add(new Effect.Notify(task));
    }

    void log(Level level, String message) {
        effects.add(new Effect.Log(level, message));
    }

    /** A reusable timer, which is initially stopped. */
    final class Timer implements Comparable<Timer> {
        private final long id = nextId();
        private final Runnable action;
        private final TreeSet<Timer> queue;
        private long at;

        Timer(Runnable action) {
            this(action, false);
        }

        Timer(Runnable action, boolean deferrable) {
            this.action = action;
            queue = deferrable ? deferrableTimers : timers;
        }

        void set(long time) {
            stop();
            at = time;
            queue.add(this);
        }

        void stop() {
            queue.remove(this);
        }

        @Override
        public int compareTo(Timer other) {
            return at != other.at ? Long.compare(at, other.at) : Long.compare(id, other.id);
        }
    }
}
