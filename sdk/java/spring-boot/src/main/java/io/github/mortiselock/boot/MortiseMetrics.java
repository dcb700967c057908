package io.github.mortiselock.boot;

import io.github.mortiselock.Hook;
import io.github.mortiselock.LockHeldException;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.Mode;
import io.github.mortiselock.Tier;
import io.micrometer.core.instrument.Counter;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Tags;
import io.micrometer.core.instrument.Timer;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.time.Duration;
import java.util.EnumSet;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArraySet;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;

/**
 * A hook that records waits, holds and losses in the registries to which it is bound. It is thread-safe, and can serve
 * several clients. No meter has a lock name, because names are unbounded.
 */
public final class MortiseMetrics implements Hook, MeterBinder {
    private static final Duration[] BUCKETS =
            Stream.of(1, 10, 100, 1000, 10_000, 100_000).map(Duration::ofMillis).toArray(Duration[]::new);

    private final Set<MeterRegistry> registries = new CopyOnWriteArraySet<>();
    private final Map<Tags, AtomicInteger> holds = new HashMap<>();

    /** Creates a hook without a registry. */
    public MortiseMetrics() {
        for (Mode mode : Mode.values()) {
            for (Tier tier : Tier.values()) {
                holds.put(tags(mode, tier), new AtomicInteger());
            }
        }
    }

    @Override
    public void bindTo(MeterRegistry registry) {
        holds.forEach((tags, count) -> registry.gauge("mortise.holds", tags, count));
        for (LossReason reason : EnumSet.complementOf(EnumSet.of(LossReason.RELEASED, LossReason.SUSPENDED))) {
            for (Tier tier : Tier.values()) {
                losses(registry, tier, reason); // a rate shows the first loss only if the counter has started at 0
            }
        }
        registries.add(registry);
    }

    @Override
    public Trace start(AcquireInfo info) {
        Tags tags = tags(info.mode(), info.tier());
        return new Trace() {
            @Override
            public void acquired(long token, Duration waited, RuntimeException error) {
                if (error == null) {
                    holds.get(tags).incrementAndGet();
                }
                String failure = error instanceof LockHeldException ? "busy" : "failed";
                record("mortise.acquire.duration", tags, error == null ? "granted" : failure, waited);
            }

            @Override
            public void ended(Duration held, LossReason reason) {
                holds.get(tags).decrementAndGet();
                record("mortise.hold.duration", tags, reason == LossReason.RELEASED ? "released" : "lost", held);
                if (reason != LossReason.RELEASED) {
                    registries.forEach(registry -> losses(registry, info.tier(), reason).increment());
                }
            }
        };
    }

    private void record(String name, Tags tags, String outcome, Duration duration) {
        var timer = Timer.builder(name).tags(tags).tag("mortise.outcome", outcome).serviceLevelObjectives(BUCKETS);
        registries.forEach(registry -> timer.register(registry).record(duration));
    }

    private static Counter losses(MeterRegistry registry, Tier tier, LossReason reason) {
        return registry.counter("mortise.losses", "mortise.tier", label(tier), "mortise.reason", label(reason));
    }

    private static Tags tags(Mode mode, Tier tier) {
        return Tags.of("mortise.mode", label(mode), "mortise.tier", label(tier));
    }

    private static String label(Enum<?> value) {
        return value.name().toLowerCase(Locale.ROOT);
    }
}
