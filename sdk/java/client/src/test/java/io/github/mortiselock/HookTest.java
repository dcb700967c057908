package io.github.mortiselock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import example.OtelHook;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.context.Scope;
import io.opentelemetry.sdk.metrics.data.HistogramPointData;
import io.opentelemetry.sdk.metrics.data.LongPointData;
import io.opentelemetry.sdk.metrics.data.MetricData;
import io.opentelemetry.sdk.metrics.data.PointData;
import io.opentelemetry.sdk.testing.junit5.OpenTelemetryExtension;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

/** The hook's thread, and its example. TestContract checks the events. */
class HookTest extends ServerTest {
    @RegisterExtension
    static final OpenTelemetryExtension TELEMETRY = OpenTelemetryExtension.create();

    @Test
    void blockedHookHasABoundedBacklog() throws Exception {
        CompletableFuture<Void> unblocked = new CompletableFuture<>();
        Observer observer = new Observer(List.of(info -> new Hook.Trace() {
            @Override
            public void suspect() {
                unblocked.join();
            }
        }), Thread::new);
        var info = new Hook.AcquireInfo("job", Mode.EXCLUSIVE, Tier.STRICT, true);
        Hook.Trace trace = observer.start(info, Hook.Trace.NONE);
        for (int i = 0; i <= Observer.MAX_BACKLOG; i++) {
            trace.suspect();
        }
        assertSame(Hook.Trace.NONE, observer.start(info, Hook.Trace.NONE));
        unblocked.complete(null);
        eventually(() -> observer.start(info, Hook.Trace.NONE) != Hook.Trace.NONE);
        observer.close();
    }

    @Test
    void openTelemetryExampleReportsWaitsHoldsAndLosses() throws Exception {
        Span request = TELEMETRY.getOpenTelemetry().getTracer("test").spanBuilder("request").startSpan();
        try (Scope scope = request.makeCurrent();
                MortiseClient observed = builder("observed").hook(new OtelHook(TELEMETRY.getOpenTelemetry())).build()) {
            observed.lock("otel").release();
            observed.lock("otel");
            assertTrue(observed.tryLock("otel").isEmpty());
        }
        eventually(() -> TELEMETRY.getSpans().size() == 5);
        TELEMETRY.getSpans().forEach(span -> assertEquals(request.getSpanContext(), span.getParentSpanContext()));

        Map<String, Long> series = new HashMap<>();
        for (MetricData metric : TELEMETRY.getMetrics()) {
            if (!metric.getName().startsWith("mortise")) {
                continue;
            }
            for (PointData point : metric.getData().getPoints()) {
                List<String> words = new ArrayList<>(List.of(metric.getName()));
                point.getAttributes().forEach((key, value) -> words.add(value.toString()));
                series.put(String.join(" ", words),
                        point instanceof LongPointData sum ? sum.getValue() : ((HistogramPointData) point).getCount());
            }
        }
        assertEquals(0L, series.get("mortise.losses deadline strict"));
        assertEquals(0L, series.get("mortise.losses expired fast"));
        series.entrySet().removeIf(entry -> entry.getKey().startsWith("mortise.losses") && entry.getValue() == 0);
        assertEquals(Map.of(
                "mortise.acquire.duration exclusive granted strict", 2L,
                "mortise.acquire.duration exclusive busy strict", 1L,
                "mortise.hold.duration exclusive released strict", 1L,
                "mortise.hold.duration exclusive lost strict", 1L,
                "mortise.holds exclusive strict", 0L,
                "mortise.losses closed strict", 1L), series);
    }
}
