package io.github.mortiselock;

import java.time.Duration;
import java.util.concurrent.locks.LockSupport;

/**
 * A program of FaultTest. It keeps its heap full until the threads of its connections have woken up, and then
 * uses its client.
 */
final class FullHeap {
    private static Object[] garbage;

    private FullHeap() {}

    public static void main(String[] args) throws Exception {
        Duration ample = Duration.ofMinutes(10);
        MortiseClient client = MortiseClient.builder().endpoints(args[0]).ttl(ample).requestTimeout(ample).build();
        client.lock("heap/warm").release();
        Grant held = client.lock("heap/held");
        holdFor(0); // links its calls, which needs memory
        fill();
        holdFor(3_500_000_000L);
        garbage = null;
        boolean released = client.lock("heap/after").release();
        System.out.println("released " + released + ", earlier lock kept " + held.isValid());
    }

    private static void holdFor(long nanos) {
        long start = System.nanoTime();
        while (true) {
            LockSupport.parkNanos(100_000_000);
            if (System.nanoTime() - start >= nanos) {
                return;
            }
            fill();
        }
    }

    private static void fill() {
        for (int size = 1 << 16; size > 0; size /= 16) {
            try {
                while (true) {
                    Object[] next = new Object[size];
                    next[0] = garbage;
                    garbage = next;
                }
            } catch (OutOfMemoryError e) {
                // Smaller arrays fill the rest.
            }
        }
    }
}
