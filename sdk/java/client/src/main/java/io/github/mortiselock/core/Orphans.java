package io.github.mortiselock.core;

import java.lang.System.Logger.Level;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;

/** Cancels the orphans of a session (H9). A failed cancel is not repeated: the service reports its orphan again. */
final class Orphans {
    private static final int MAX_CONCURRENT_CANCELS = 8;

    private final Session session;
    private final Map<Long, String> queue = new LinkedHashMap<>(); // lock names by seq
    private final Map<Long, Transport.Call> cancels = new HashMap<>();

    Orphans(Session session) {
        this.session = session;
    }

    void add(String name, long seq) {
        if (!cancels.containsKey(seq)) {
            queue.put(seq, name);
            startCancels();
        }
    }

    private void startCancels() {
        while (!queue.isEmpty() && cancels.size() < MAX_CONCURRENT_CANCELS) {
            long seq = queue.keySet().iterator().next();
            String name = queue.remove(seq);
            session.loop.log(Level.INFO, "cancelling an orphaned acquire of " + name);
            cancels.put(seq, session.end(name, seq, 0, session.transport.soon(Core.FOREVER), result -> {
                cancels.remove(seq);
                startCancels();
            }));
        }
    }

    void stop() {
        cancels.values().forEach(Transport.Call::cancel);
    }
}
