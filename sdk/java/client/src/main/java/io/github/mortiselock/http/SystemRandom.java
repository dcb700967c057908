package io.github.mortiselock.http;

import java.nio.ByteBuffer;
import java.security.NoSuchAlgorithmException;
import java.security.SecureRandom;
import java.util.random.RandomGenerator;

/**
 * Random numbers that differ between copies of a process (H8). Only generateSeed asks the operating system at each
 * call. The other methods of SecureRandom use a generator or a buffer, which a snapshot copies.
 */
public enum SystemRandom implements RandomGenerator {
    INSTANCE;

    private final SecureRandom source = source();

    private static SecureRandom source() {
        try {
            return SecureRandom.getInstance("NativePRNGNonBlocking"); // the default's seeds block before Linux 5.6
        } catch (NoSuchAlgorithmException e) { // on Windows, or with a FIPS provider
            return new SecureRandom();
        }
    }

    @Override
    public long nextLong() {
        return ByteBuffer.wrap(source.generateSeed(Long.BYTES)).getLong();
    }
}
