// The hook's async context, and its example. TestContract checks the events.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";
import { MeterProvider, MetricReader } from "@opentelemetry/sdk-metrics";
import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider } from "@opentelemetry/sdk-trace";
import { Client, HeldError } from "mortise-lock";
import { otelHook } from "./otel-hook.js";

test("the hook has its caller's async context, also in a burst", async (t) => {
  const storage = new AsyncLocalStorage<string>();
  t.after(() => storage.disable());
  const seen: unknown[] = [];
  await using client = Client.fromEnv({ hook: () => void seen.push(storage.getStore()) });
  const names = Array.from({ length: 600 }, (_, i) => `typescript/context/${i}`);
  const signal = AbortSignal.abort();
  await Promise.allSettled(names.map((name) => storage.run(name, () => client.lock(name, { signal }))));
  assert.deepEqual(seen, names);
});

class Reader extends MetricReader {
  protected async onShutdown() {}
  protected async onForceFlush() {}
}

test("the OpenTelemetry example reports waits, holds and losses", async () => {
  const reader = new Reader();
  const spans = new InMemorySpanExporter();
  const tracers = new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter: spans })] });
  const hook = otelHook(tracers.getTracer("test"), new MeterProvider({ readers: [reader] }).getMeter("test"));
  const name = "typescript/otel";
  await using client = Client.fromEnv({ ttlMs: 600_000, hook });
  await client.withLock(name, async () => {});
  const held = await client.lock(name);
  await assert.rejects(client.lock(name, { timeoutMs: 0 }), HeldError);
  await client.close();
  await tracers.forceFlush();
  assert.deepEqual(spans.getFinishedSpans().map((span) => span.attributes["mortise.lock"]), Array(5).fill(held.name));

  const series: Record<string, number> = {};
  for (const { descriptor, dataPoints } of (await reader.collect()).resourceMetrics.scopeMetrics[0].metrics) {
    for (const { attributes, value } of dataPoints) {
      const key = [descriptor.name, ...Object.values(attributes)].join(" ");
      series[key] = typeof value === "number" ? value : value.count;
    }
  }
  assert.equal(series["mortise.losses strict deadline"], 0);
  assert.equal(series["mortise.losses fast expired"], 0);
  const used = Object.entries(series).filter(([key, count]) => count !== 0 || !key.startsWith("mortise.losses"));
  assert.deepEqual(Object.fromEntries(used), {
    "mortise.acquire.duration exclusive strict granted": 2,
    "mortise.acquire.duration exclusive strict busy": 1,
    "mortise.hold.duration exclusive strict released": 1,
    "mortise.hold.duration exclusive strict lost": 1,
    "mortise.holds exclusive strict": 0,
    "mortise.losses strict closed": 1,
  });
});
