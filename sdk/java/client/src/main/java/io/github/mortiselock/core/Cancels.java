package io.github.mortiselock.core;

import java.lang.System.Logger.Level;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashMap;
import java.util.Map;

/**
 * Cancels the abandoned acquires and the orphans of a session (H9).
 *
 * <p>An outage leaves any number of them, so only a few are repeated at a time, and the queue for that is bounded. An
 * acquire that finds no room either expires, or a renewal reports it as an orphan.
 */
final class Cancels {
    private static final int MAX_CONCURRENT_REPEATS = 8;
    private static final int MAX_QUEUED = 1024;

    private final Session session;
    private final Loop loop;
    private final Map<Long, Cancel> all = new HashMap<>(); // by seq
    private final Deque<Cancel> queue = new ArrayDeque<>();
    private int repeats; // in flight, or pausing after a failure

    private final class Cancel {
        final String name;
        final long seq;
        final Loop.Timer pause = loop.new Timer(this::endRepeat);
        Transport.Call call;

        Cancel(String name, long seq) {
            this.name = name;
            this.seq = seq;
            all.put(seq, this);
        }

        /** Makes one attempt at once, so that the repeats for an unavailable shard delay no other cancel. */
        void start() {
            call = session.end(name, seq, 0, Core.FOREVER, result -> {
                if (session.endsCleanup(result) || queue.size() >= MAX_QUEUED) {
                    finish();
                } else {
                    enqueue();
                }
            });
            call.singleAttempt = true;
        }

        void enqueue() {
            queue.add(this);
            startRepeats();
        }

        void repeat() {
            repeats++;
            call = session.end(name, seq, 0, loop.now + session.transport.timing.timeout(), result -> {
                if (session.endsCleanup(result)) {
                    finish();
                    endRepeat();
                } else {
                    pause.set(loop.now + session.ttl / 10);
                }
            });
        }

        void endRepeat() {
            repeats--;
            if (all.get(seq) == this) {
                queue.add(this);
            }
            startRepeats();
        }

        void finish() {
            all.remove(seq);
            session.forget(seq);
        }

        void stop() {
            pause.stop();
            if (call != null) {
                call.cancel();
            }
        }
    }

    Cancels(Session session) {
        this.session = session;
        loop = session.loop;
    }

    void addAbandoned(String name, long seq) {
        new Cancel(name, seq).start();
    }

    void addOrphan(String name, long seq) {
        if (!all.containsKey(seq)) {
            loop.log(Level.INFO, "cancelling an orphaned acquire of " + name);
            Cancel cancel = new Cancel(name, seq);
            if (queue.size() < MAX_QUEUED) {
                cancel.enqueue();
            } else {
                cancel.start();
            }
        }
    }

    /** Lets the cancel of a reported orphan overtake the others, because its shard evidently works. */
    void expedite(long seq) {
        Cancel cancel = all.get(seq);
        if (queue.remove(cancel)) {
            queue.addFirst(cancel);
        }
    }

    private void startRepeats() {
        while (!queue.isEmpty() && repeats < MAX_CONCURRENT_REPEATS) {
            queue.remove().repeat();
        }
    }

    void stop() {
        all.values().forEach(Cancel::stop);
    }
}
