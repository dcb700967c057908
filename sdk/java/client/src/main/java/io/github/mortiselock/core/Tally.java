package io.github.mortiselock.core;

import java.lang.System.Logger.Level;

/** Logs the count of an event that can affect all holds at once, rather than a line for each. */
final class Tally {
    private static final long PERIOD = 100 * Loop.MILLISECOND;

    private final Loop loop;
    private final Loop.Timer timer;
    private int count;
    private long due;

    Tally(Loop loop, Level level, String event) {
        this.loop = loop;
        timer = loop.new Timer(() -> {
            loop.log(level, event + ": " + count);
            count = 0;
        });
    }

    void add() {
        count++;
        if (loop.now >= due) {
            due = loop.now + PERIOD;
            timer.set(due);
        }
    }
}
