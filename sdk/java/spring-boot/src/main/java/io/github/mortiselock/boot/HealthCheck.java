package io.github.mortiselock.boot;

import io.github.mortiselock.LockInfo;
import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.Tier;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.springframework.boot.health.contributor.Health;
import org.springframework.boot.health.contributor.HealthIndicator;
import org.springframework.boot.health.contributor.Status;

/** Reports the result of a linearizable read of one lock. */
record HealthCheck(MortiseClient client, String name) implements HealthIndicator {
    private static final long TIMEOUT_SECONDS = 5;

    @Override
    public Health health() {
        CompletableFuture<LockInfo> read = client.describeAsync(name, Tier.STRICT);
        try {
            read.get(TIMEOUT_SECONDS, TimeUnit.SECONDS);
            return Health.up().build();
        } catch (ExecutionException e) {
            // An identity can acquire locks without the right to read them.
            boolean forbidden = e.getCause() instanceof MortiseException m && m.reason().equals("ACCESS_DENIED");
            return failed(forbidden ? Status.UNKNOWN : Status.DOWN, e.getCause().getMessage());
        } catch (TimeoutException e) {
            return failed(Status.DOWN, "no gateway described " + name + " within " + TIMEOUT_SECONDS + " seconds");
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            return failed(Status.UNKNOWN, "interrupted");
        } finally {
            read.cancel(false);
        }
    }

    private static Health failed(Status status, String error) {
        return Health.status(status).withDetail("error", error).build();
    }
}
