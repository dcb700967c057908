package io.github.mortiselock.boot;

import io.github.mortiselock.LockInfo;
import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.Tier;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** The result of a linearizable read of one lock, as the status and details of a health indicator. */
record HealthCheck(String status, Map<String, String> details) {
    private static final long TIMEOUT_SECONDS = 5;

    static HealthCheck run(MortiseClient client, String name) {
        CompletableFuture<LockInfo> read = client.describeAsync(name, Tier.STRICT);
        try {
            read.get(TIMEOUT_SECONDS, TimeUnit.SECONDS);
            return new HealthCheck("UP", Map.of());
        } catch (ExecutionException e) {
            // An identity can acquire locks without the right to read them.
            boolean forbidden = e.getCause() instanceof MortiseException m && m.reason().equals("ACCESS_DENIED");
            return failed(forbidden ? "UNKNOWN" : "DOWN", e.getCause().getMessage());
        } catch (TimeoutException e) {
            return failed("DOWN", "no gateway described " + name + " within " + TIMEOUT_SECONDS + " seconds");
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            return failed("UNKNOWN", "interrupted");
        } finally {
            read.cancel(false);
        }
    }

    private static HealthCheck failed(String status, String error) {
        return new HealthCheck(status, Map.of("error", error));
    }
}
