package io.github.mortiselock.shedlock;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;

/** Takes and releases a lock of its own in the background, to measure stalls of the JVM, the store or its disk. */
final class StallMeter implements AutoCloseable {
    private static final Duration INTERVAL = Duration.ofMillis(50);

    private final LockProvider provider;
    private final CompletableFuture<Duration> result;
    private volatile boolean closed;

    StallMeter(LockProvider provider) {
        this.provider = provider;
        probe(); // loads classes and connects, which is slow but no stall
        long start = System.nanoTime();
        result = CompletableFuture.supplyAsync(() -> measure(start), task -> new Thread(task, "stall-meter").start());
    }

    private void probe() {
        ProviderContract.lock(provider, "stall-meter", Duration.ofMinutes(1)).ifPresent(SimpleLock::unlock);
    }

    private Duration measure(long start) {
        long longest = 0;
        long previous = start;
        boolean last;
        do {
            last = closed; // one more probe follows the close, so that no part of the test goes unmeasured
            LockSupport.parkNanos(INTERVAL.toNanos());
            probe();
            long now = System.nanoTime();
            longest = Math.max(longest, now - previous);
            previous = now;
        } while (!last);
        return Duration.ofNanos(longest);
    }

    /** Returns the longest time from the end of one probe to the end of the next. The meter must be closed. */
    Duration longest() {
        return result.join();
    }

    @Override
    public void close() {
        closed = true;
        result.join();
    }
}
