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

    final RandomGenerator random;
    final Queue<Effect> effects = new LinkedList<>(); // an ArrayDeque that fails to grow loses its elements
    long now;
    private final TreeSet<Timer> timers = new TreeSet<>();
    private long lastId;

    Loop(RandomGenerator random) {
        this.random = random;
    }

    long nextId() {
        return ++lastId;
    }

    void advance(long time) {
        now = Math.max(now, time);
        while (nextTimer() <= now) {
            timers.pollFirst().action.run();
        }
    }

    long nextTimer() {
        return timers.isEmpty() ? Long.MAX_VALUE : timers.first().at;
    }

    void stopTimers() {
        timers.clear();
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
        private long at;

        Timer(Runnable action) {
            this.action = action;
        }

        void set(long time) {
            stop();
            at = time;
            timers.add(this);
        }

        void stop() {
            timers.remove(this);
        }

        @Override
        public int compareTo(Timer other) {
            return at != other.at ? Long.compare(at, other.at) : Long.compare(id, other.id);
        }
    }
}
