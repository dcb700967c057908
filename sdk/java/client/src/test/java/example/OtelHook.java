package example;

import io.github.mortiselock.Hook;
import io.github.mortiselock.LockHeldException;
import io.github.mortiselock.LossReason;
import io.github.mortiselock.Tier;
import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.api.common.Attributes;
import io.opentelemetry.api.metrics.DoubleHistogram;
import io.opentelemetry.api.metrics.LongCounter;
import io.opentelemetry.api.metrics.LongUpDownCounter;
import io.opentelemetry.api.metrics.Meter;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.context.Context;
import java.time.Duration;
import java.time.Instant;
import java.util.EnumSet;
import java.util.List;
import java.util.Locale;

/** Reports a client's locks to OpenTelemetry. Copy this file, and pass an instance to the builder's hook. */
public final class OtelHook implements Hook {
    private final Tracer tracer;
    private final DoubleHistogram waitTime;
    private final DoubleHistogram holdTime;
    private final LongUpDownCounter holds;
    private final LongCounter losses;

    public OtelHook(OpenTelemetry telemetry) {
        tracer = telemetry.getTracer("mortise");
        Meter meter = telemetry.getMeter("mortise");
        waitTime = seconds(meter, "mortise.acquire.duration");
        holdTime = seconds(meter, "mortise.hold.duration");
        holds = meter.upDownCounterBuilder("mortise.holds").build();
        losses = meter.counterBuilder("mortise.losses").build();
        for (LossReason reason : EnumSet.complementOf(EnumSet.of(LossReason.RELEASED, LossReason.SUSPENDED))) {
            for (Tier tier : Tier.values()) {
                countLosses(0, tier, reason); // a rate shows the first loss only if the counter has started at 0
            }
        }
    }

    private void countLosses(long count, Tier tier, LossReason reason) {
        var labels = Attributes.builder().put("mortise.tier", label(tier)).put("mortise.reason", label(reason));
        losses.add(count, labels.build());
    }

    private static DoubleHistogram seconds(Meter meter, String name) {
        List<Double> buckets = List.of(0.001, 0.01, 0.1, 1.0, 10.0, 100.0);
        return meter.histogramBuilder(name).setUnit("s").setExplicitBucketBoundariesAdvice(buckets).build();
    }

    private static String label(Enum<?> value) {
        return value.name().toLowerCase(Locale.ROOT);
    }

    @Override
    public Trace start(AcquireInfo info) {
        Context parent = Context.current();
        Attributes labels = Attributes.builder()
                .put("mortise.tier", label(info.tier()))
                .put("mortise.mode", label(info.mode()))
                .build();
        return new Trace() {
            @Override
            public void acquired(long token, Duration waited, RuntimeException error) {
                if (error == null) {
                    holds.add(1, labels);
                }
                String failure = error instanceof LockHeldException ? "busy" : "failed";
                record("mortise.acquire", waitTime, waited, error == null ? "granted" : failure);
            }

            @Override
            public void ended(Duration held, LossReason reason) {
                holds.add(-1, labels);
                if (reason != LossReason.RELEASED) {
                    countLosses(1, info.tier(), reason);
                }
                record("mortise.hold", holdTime, held, reason == LossReason.RELEASED ? "released" : "lost");
            }

            private void record(String name, DoubleHistogram histogram, Duration duration, String outcome) {
                Attributes attributes = labels.toBuilder().put("mortise.outcome", outcome).build();
                histogram.record(duration.toNanos() / 1e9, attributes);
                Span span = tracer.spanBuilder(name)
                        .setParent(parent)
                        .setStartTimestamp(Instant.now().minus(duration))
                        .setAllAttributes(attributes)
                        .setAttribute("mortise.lock", info.name()) // names are unbounded, so they appear only on spans
                        .startSpan();
                if (outcome.equals("failed") || outcome.equals("lost")) {
                    span.setStatus(StatusCode.ERROR, outcome);
                }
                span.end();
            }
        };
    }
}
