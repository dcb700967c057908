package io.github.mortiselock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.testing.DevCluster;
import java.time.Duration;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** Tests a client as an application would. */
@Timeout(300)
@EnabledIfEnvironmentVariable(named = "MORTISE_BIN", matches = ".+")
class DevClusterTest {
    private static final Duration MINUTE = Duration.ofMinutes(1);
    private static DevCluster cluster;

    @BeforeAll
    static void start() throws Exception {
        cluster = DevCluster.start();
    }

    @AfterAll
    static void stop() {
        cluster.close();
    }

    private static ClientBuilder builder() {
        return cluster.builder().ttl(Duration.ofSeconds(6)).requestTimeout(MINUTE);
    }

    private static LossReason loss(Grant grant) throws InterruptedException {
        assertTrue(grant.awaitEnd(MINUTE));
        return assertThrows(LockLostException.class, grant::check).lossReason();
    }

    @Test
    void forcedReleaseLosesTheLock() throws Exception {
        try (MortiseClient client = builder().build()) {
            Grant grant = client.lock("forced");
            cluster.forceRelease("forced");
            assertEquals(LossReason.FORCED, loss(grant));
        }
    }
}
