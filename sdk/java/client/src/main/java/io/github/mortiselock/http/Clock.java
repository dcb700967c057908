package io.github.mortiselock.http;

import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;

/**
 * A monotonic clock that counts suspend (H1), which System.nanoTime does not. It is not thread-safe.
 *
 * <p>After a suspend the wall clock has jumped ahead of nanoTime. On Linux, the uptime then tells a suspend from a
 * correction of the wall clock. Elsewhere every forward jump counts, which can only shorten leases.
 */
final class Clock {
    private static final long MILLISECOND = 1_000_000;
    private static final long MIN_JUMP = 20 * MILLISECOND; // within the margin of H2

    private final long uptimeAtOrigin = uptime();
    private final long origin = System.nanoTime();
    private long wallOffset = System.currentTimeMillis() * MILLISECOND - origin;
    private long suspended;

    /** Returns the nanoseconds since the clock's creation. */
    long now() {
        long before;
        long wall;
        long after;
        do { // a pause between the readings would look like a jump
            before = System.nanoTime();
            wall = System.currentTimeMillis() * MILLISECOND;
            after = System.nanoTime();
        } while (after - before > MILLISECOND);
        long jump = wall - after - wallOffset;
        if (Math.abs(jump) > MIN_JUMP) {
            long uptime = uptimeAtOrigin < 0 ? -1 : uptime();
            long total = uptime < 0 ? suspended + jump : uptime - uptimeAtOrigin - (System.nanoTime() - origin);
            suspended = Math.max(suspended, total);
            wallOffset += jump; // last, so that the next call sees the jump if this one throws
        }
        return after - origin + suspended;
    }

    /** Returns CLOCK_BOOTTIME with a resolution of 10 ms, or -1. Unlike a channel, the stream ignores interrupts. */
    private static long uptime() {
        try (InputStream in = new FileInputStream("/proc/uptime")) {
            String seconds = new String(in.readAllBytes(), StandardCharsets.US_ASCII).split(" ")[0];
            return (long) (Double.parseDouble(seconds) * 1e9);
        } catch (IOException | NumberFormatException e) {
            return -1;
        }
    }
}
