package io.github.mortiselock.core;

import java.lang.System.Logger.Level;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;

/**
 * Cancels the abandoned acquires and the orphans of a session (H9).
 *
 * <p>An outage leaves any number of them, so only a few are repeated at a time, and none for longer than two TTLs. By
 * then the acquire has expired, or a renewal will report it as an orphan.
 */
final class Cancels {
    private static final int MAX_CONCURRENT_REPEATS = 8;

    private final Session session;
    private final Loop loop;
    private final Map<Long, Cancel> all = new HashMap<>(); // by seq
    private final Map<Long, Cancel> queue = new LinkedHashMap<>();
    private int repeats; // in flight, or pausing after a failure

    private final class Cancel {
        final String name;
        final long seq;
        final long until = loop.now + 2 * session.ttl;
        final Loop.Timer pause = loop.new Timer(this::endRepeat);
        Transport.Call call;

        Cancel(String name, long seq) {
            this.name = name;
            this.seq = seq;
            all.put(seq, this);
        }

        /** Tries briefly and at once, so that the repeats for an unavailable shard delay no other cancel. */
        void start() {
            call = session.end(name, seq, 0, loop.now + Transport.USUAL_LATENESS, result -> {
                if (session.endsCleanup(result)) {
                    finish();
                } else {
                    enqueue();
                }
            });
        }

        void enqueue() {
            queue.put(seq, this);
            startRepeats();
        }

        void repeat() {
            repeats++;
            call = session.end(name, seq, 0, session.transport.soon(until), result -> {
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
                queue.put(seq, this);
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
            new Cancel(name, seq).enqueue();
        }
    }

    private void startRepeats() {
        while (!queue.isEmpty() && repeats < MAX_CONCURRENT_REPEATS) {
            Cancel next = queue.remove(queue.keySet().iterator().next());
            if (loop.now < next.until) {
                next.repeat();
            } else {
                next.finish();
            }
        }
    }

    void stop() {
        all.values().forEach(Cancel::stop);
    }
}
