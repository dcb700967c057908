package io.github.mortiselock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

class SettingsTest {
    @Test
    void idempotencyKeyEqualsThatOfTheOtherSdks() {
        assertEquals("0a8db23c-c495-8c20-b410-0383668c7dee", IdempotencyKey.of("payout", "INV-7"));
        assertEquals("590b99c5-701e-8ff6-a398-592a31614138", IdempotencyKey.of("payé", "🔒", ""));
    }

    @Test
    void proxyPropertyIsReportedAsUnused() {
        System.setProperty("https.proxyHost", "proxy.example.com");
        try (MortiseClient client = MortiseClient.builder().endpoints("http://0.0.0.0:1").build()) {
            Exception e = assertThrows(UnavailableException.class, () -> client.connect(Duration.ofMillis(1)));
            assertTrue(e.getMessage().contains("this SDK uses no proxy"), e.getMessage());
        } finally {
            System.clearProperty("https.proxyHost");
        }
    }

    @Test
    void rejectsInvalidSettings() {
        List<Executable> invalid = List.of(
                () -> MortiseClient.builder().endpoints().build(),
                () -> MortiseClient.builder().endpoints("gw1:7421").build(),
                () -> MortiseClient.builder().endpoints("http://127.0.0.1.example.com").token("secret").build(),
                () -> MortiseClient.builder().endpoints("http://gw1").caFile(Path.of("ca.pem")).build(),
                () -> MortiseClient.builder().endpoints("http://user@gw1").build(),
                () -> MortiseClient.builder().endpoints("http://gw1/?a").build(),
                () -> MortiseClient.builder().endpoints("http://gw1/#a").build(),
                () -> MortiseClient.builder().endpoints("http://127.0.0.256").token("secret").build(),
                () -> MortiseClient.builder().build().lockAll(List.of()),
                () -> MortiseClient.builder().build().lockAll(List.of("a"), LockOptions.shared()),
                () -> MortiseClient.builder().caFile(Path.of("missing.pem")).build(),
                () -> MortiseClient.builder().ttl(Duration.ofMillis(999)),
                () -> MortiseClient.builder().build().lockAsync("\ud800"),
                () -> MortiseClient.builder().build().campaign("leader", LockOptions.shared(), term -> {}),
                () -> MortiseClient.builder().maxSuspend(Duration.ofSeconds(601)),
                () -> LockOptions.exclusive().withMaxSuspend(Duration.ofSeconds(601)),
                () -> LockOptions.fast(Duration.ofSeconds(1)).withMaxSuspend(Duration.ofSeconds(1)),
                () -> LockOptions.shared().withContinueFenced(),
                () -> MortiseClient.builder().build().campaign(
                        "leader", LockOptions.exclusive().withContinueFenced(), term -> {}),
                () -> LockOptions.counted(3, 2),
                () -> LockOptions.exclusive().withTimeout(Duration.ofSeconds(-1)),
                () -> new Fence(Fence.Dialect.POSTGRES, "fence; DROP TABLE invoice"));
        invalid.forEach(call -> assertThrows(IllegalArgumentException.class, call));
    }
}
