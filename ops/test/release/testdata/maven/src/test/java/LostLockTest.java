import static org.junit.jupiter.api.Assertions.assertThrows;

import io.github.mortiselock.LockLostException;
import io.github.mortiselock.testing.DevCluster;
import java.time.Duration;
import org.junit.jupiter.api.Test;

class LostLockTest {
    @Test
    void forcedReleaseLosesTheLock() throws Exception {
        try (var cluster = DevCluster.start();
                var client = cluster.builder().ttl(Duration.ofSeconds(3)).build()) {
            var grant = client.lock("invoice/INV-7");
            cluster.forceRelease("invoice/INV-7");
            grant.awaitEnd(Duration.ofSeconds(30));
            assertThrows(LockLostException.class, grant::check);
        }
    }
}
