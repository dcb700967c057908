package io.github.mortiselock.core;

import io.github.mortiselock.ClientStats;
import io.github.mortiselock.LockHeldException;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseException;
import java.time.Duration;
import java.util.EnumMap;
import java.util.Map;

/** The counts behind {@link ClientStats}. */
final class Counters {
    private final Map<LossReason, Long> losses = new EnumMap<>(LossReason.class);
    private long granted;
    private Duration grantTime = Duration.ZERO;
    private long busy;
    private long failed;

    void onGrant(long duration) {
        granted++;
        grantTime = grantTime.plusNanos(duration);
    }

    void onFailure(MortiseException error) {
        if (error instanceof LockHeldException) {
            busy++;
        } else {
            failed++;
        }
    }

    void onLoss(LossReason reason) {
        losses.merge(reason, 1L, Long::sum);
    }

    ClientStats snapshot(int holds) {
        return new ClientStats(holds, granted, grantTime, busy, failed, Map.copyOf(losses));
    }
}
