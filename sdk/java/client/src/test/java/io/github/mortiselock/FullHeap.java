package io.github.mortiselock;

import java.time.Duration;
import java.util.concurrent.locks.LockSupport;

/** A program of FaultTest. It fills its heap for 1.5 s while its client is busy, and then uses the client. */
final class FullHeap {
    private static Object[] garbage;

    private FullHeap() {}

    public static void main(String[] args) throws Exception {
        MortiseClient client = MortiseClient.builder().endpoints(args[0]).requestTimeout(Duration.ofMinutes(2)).build();
        client.lock("heap/warm").release();
        Grant held = client.lock("heap/held");
        client.lockAsync("heap/held");
        client.lockAsync("heap/fast", LockOptions.fast(Duration.ofSeconds(3))); // is renewed every second
        LockSupport.parkNanos(500_000_000);
        fill();
        for (long start = System.nanoTime(); System.nanoTime() - start < 1_500_000_000; fill()) {
            LockSupport.parkNanos(100_000_000);
        }
        garbage = null;
        boolean released = client.lock("heap/after").release();
        System.out.println("released " + released + ", earlier lock kept " + held.isValid());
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
