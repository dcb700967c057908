package io.github.mortiselock.http;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;

class SystemRandomTest {
    private static final Path COUNTERS = Path.of("/proc/thread-self/io");

    private static long readCalls() throws IOException {
        return Long.parseLong(Files.readString(COUNTERS).replaceAll("(?s).*syscr: (\\d+).*", "$1"));
    }

    @Test
    void eachDrawReadsTheKernel() throws IOException {
        assumeTrue(Files.isReadable(COUNTERS));
        int draws = 10_000;
        long before = readCalls();
        assertEquals(draws, SystemRandom.INSTANCE.longs(draws).distinct().count());
        long calls = readCalls() - before;
        assertTrue(calls >= draws, calls + " reads for " + draws + " draws");
    }
}
