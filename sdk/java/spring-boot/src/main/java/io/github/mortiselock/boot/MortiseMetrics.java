package io.github.mortiselock.boot;

import io.github.mortiselock.ClientStats;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.MortiseClient;
import io.micrometer.core.instrument.FunctionCounter;
import io.micrometer.core.instrument.FunctionTimer;
import io.micrometer.core.instrument.Gauge;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.util.EnumSet;
import java.util.Locale;
import java.util.concurrent.TimeUnit;

/** Publishes the {@link ClientStats} of a client. No meter has a lock name, because names are unbounded. */
public final class MortiseMetrics implements MeterBinder {
    private final MortiseClient client;

    /** Creates the meters of a client. */
    public MortiseMetrics(MortiseClient client) {
        this.client = client;
    }

    @Override
    public void bindTo(MeterRegistry registry) {
        Gauge.builder("mortise.holds", client, c -> c.stats().holds())
                .description("Locks that the client holds")
                .register(registry);
        FunctionTimer.builder("mortise.grants", client, c -> c.stats().granted(),
                        c -> c.stats().grantTime().toMillis(), TimeUnit.MILLISECONDS)
                .description("Acquires that were granted, and their duration")
                .register(registry);
        FunctionCounter.builder("mortise.acquires.busy", client, c -> c.stats().busy())
                .description("Acquires that gave up because the lock was held")
                .register(registry);
        FunctionCounter.builder("mortise.acquires.failed", client, c -> c.stats().failed())
                .description("Acquires that failed with an error")
                .register(registry);
        for (LossReason reason : EnumSet.complementOf(EnumSet.of(LossReason.RELEASED, LossReason.SUSPENDED))) {
            FunctionCounter.builder("mortise.losses", client, c -> c.stats().losses().getOrDefault(reason, 0L))
                    .tag("reason", reason.name().toLowerCase(Locale.ROOT))
                    .description("Locks that were lost")
                    .register(registry);
        }
    }
}
