// Reports a client's locks to OpenTelemetry. Copy this file, and pass `hook: otelHook()` to the client.

import { context, type Histogram, metrics, SpanStatusCode, trace } from "@opentelemetry/api";
import { HeldError, type Hook } from "mortise-lock";

const reasons = "closed deadline denied expired forced max_hold released_by_token revoked strict_only unconfirmed";

/** Call it after OpenTelemetry has been set up, because an earlier meter records nothing. */
export function otelHook(tracer = trace.getTracer("mortise"), meter = metrics.getMeter("mortise")): Hook {
  const seconds = { unit: "s", advice: { explicitBucketBoundaries: [0.001, 0.01, 0.1, 1, 10, 100] } };
  const waitTime = meter.createHistogram("mortise.acquire.duration", seconds);
  const holdTime = meter.createHistogram("mortise.hold.duration", seconds);
  const holds = meter.createUpDownCounter("mortise.holds");
  const losses = meter.createCounter("mortise.losses");
  // A rate shows the first loss only if the counter has started at 0.
  for (const tier of ["strict", "fast"]) {
    for (const reason of reasons.split(" ")) losses.add(0, { "mortise.tier": tier, "mortise.reason": reason });
  }

  return (info) => {
    const parent = context.active();
    const labels = { "mortise.mode": info.mode, "mortise.tier": info.tier };
    const record = (name: string, histogram: Histogram, ms: number, outcome: string) => {
      const attributes = { ...labels, "mortise.outcome": outcome };
      histogram.record(ms / 1000, attributes);
      const span = tracer.startSpan(name, { attributes, startTime: Date.now() - ms }, parent);
      span.setAttribute("mortise.lock", info.name); // names are unbounded, so they appear only on spans
      if (outcome === "failed" || outcome === "lost") span.setStatus({ code: SpanStatusCode.ERROR, message: outcome });
      span.end();
    };
    return {
      acquired(_token, waitedMs, error) {
        if (error === undefined) holds.add(1, labels);
        const failure = error instanceof HeldError ? "busy" : "failed";
        record("mortise.acquire", waitTime, waitedMs, error === undefined ? "granted" : failure);
      },
      ended(heldMs, reason) {
        holds.add(-1, labels);
        if (reason !== "released") losses.add(1, { "mortise.tier": info.tier, "mortise.reason": reason });
        record("mortise.hold", holdTime, heldMs, reason === "released" ? "released" : "lost");
      },
    };
  };
}
