package io.github.mortiselock.http;

import java.lang.System.Logger.Level;
import java.lang.ref.Reference;
import java.lang.ref.SoftReference;

/** Keeps a passing fault of the runtime, or of the application's callbacks, from ending the client's work. */
public final class Faults {
    private static final System.Logger LOG = System.getLogger("io.github.mortiselock");
    private static final long RETRY_MILLIS = 100;
    private static final int RESERVE_BYTES = 1_000_000;

    private static volatile SoftReference<byte[]> reserve = new SoftReference<>(null);

    private Faults() {}

    /** Logs a message, and ignores the failure of a handler. The cause may be null. */
    public static void log(Level level, String message, Throwable cause) {
        try {
            LOG.log(level, message, cause);
        } catch (Throwable e) {
            // There is nowhere to report it.
        }
    }

    /** Runs a listener of the application, and logs its failure. */
    public static void isolate(Runnable listener) {
        try {
            listener.run();
        } catch (Throwable e) {
            log(Level.ERROR, "a listener failed", e);
        }
    }

    /** Repeats a task until it returns normally, and then logs its first failure. */
    public static void persist(Runnable task) {
        Throwable first = null;
        while (true) {
            try {
                if (first != null) {
                    Thread.sleep(RETRY_MILLIS);
                }
                task.run();
                break;
            } catch (Throwable e) { // with a full heap even a call can throw, so this block has none
                first = first == null ? e : first;
            }
        }
        if (first != null) {
            log(Level.WARNING, "continuing after a fault", first);
        }
    }

    /**
     * Throws OutOfMemoryError if the heap is full, so that the caller fails before it changes anything. Otherwise the
     * caller has some room, because the JVM frees the reserve before it fails an allocation.
     */
    static void requireMemory() {
        if (reserve.get() == null) {
            // The space of the previous reserve is not enough, because whatever filled the heap would take it again.
            byte[] headroom = new byte[2 * RESERVE_BYTES];
            reserve = new SoftReference<>(new byte[RESERVE_BYTES]);
            Reference.reachabilityFence(headroom);
        }
    }
}
