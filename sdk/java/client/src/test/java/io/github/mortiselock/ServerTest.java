package io.github.mortiselock;

import java.time.Duration;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Assumptions;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;

/** The base of the tests that need the servers of TestJava in ops/test/adapters. */
@Timeout(300)
abstract class ServerTest {
    static final Duration MINUTE = Duration.ofMinutes(1);
    static final LockOptions EXCLUSIVE = LockOptions.exclusive();

    MortiseClient client;
    MortiseClient rival;

    /** Returns settings with which a starved machine loses no lock. */
    static ClientBuilder builder(String name) {
        String endpoint = System.getenv("TEST_ENDPOINT");
        return MortiseClient.builder().endpoints(endpoint).name(name).ttl(MINUTE).requestTimeout(MINUTE);
    }

    @BeforeEach
    void connect() {
        Assumptions.assumeTrue(System.getenv("TEST_ENDPOINT") != null, "needs ops/test/adapters");
        client = builder("client").build();
        rival = builder("rival").build();
    }

    @AfterEach
    void disconnect() {
        if (client != null) {
            client.close();
            rival.close();
        }
    }

    static void eventually(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(10);
        }
    }

    void awaitState(String name, int holders, int waiters) throws Exception {
        eventually(() -> {
            LockInfo info = rival.describe(name);
            return info.holders().size() == holders && info.waiters() == waiters;
        });
    }

    static void lose(Grant grant) {
        try {
            grant.resetMaxHold(Duration.ofNanos(1));
            grant.awaitEnd(MINUTE);
        } catch (LockLostException e) {
            // The maximum hold has already ended.
        } catch (InterruptedException e) {
            throw new AssertionError(e);
        }
    }
}
