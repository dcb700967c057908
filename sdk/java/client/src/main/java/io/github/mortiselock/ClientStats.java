package io.github.mortiselock;

import java.time.Duration;
import java.util.Map;

/**
 * The counts of a client since its creation, for metrics. An acquire that its caller withdraws is not counted.
 *
 * @param holds the grants that have not ended
 * @param granted the acquires that were granted
 * @param grantTime the sum of their durations, including waits
 * @param busy the acquires that gave up because the lock was held
 * @param failed the acquires that failed otherwise
 * @param losses the grants that were lost, by reason
 */
public record ClientStats(
        int holds, long granted, Duration grantTime, long busy, long failed, Map<LossReason, Long> losses) {}
