// Tests of renewals at slow gateways (H5), with simulated timers and requests.

import assert from "node:assert/strict";
import http from "node:http";
import os from "node:os";
import { Readable } from "node:stream";
import { test } from "node:test";
import { setImmediate as settle } from "node:timers/promises";
import { Client, type Grant } from "mortise-lock";

const ttlMs = 9000;
const stepMs = 100;

/** Gateways, which are named after their ports, and a client that holds a lock. */
class World {
  readonly calls: { method: string; gateway: number }[] = [];
  /** The time that a gateway takes to respond. */
  latency = (_gateway: number, _method: string) => 0;
  client!: Client;
  grant!: Grant;
  time = Math.ceil(performance.now());

  constructor(private readonly tickTimers: (ms: number) => void) {}

  request(url: URL, { path }: http.RequestOptions, respond: (response: Readable) => void) {
    const [method, gateway] = [path!.split("/").at(-1)!, Number(url.port)];
    this.calls.push({ method, gateway });
    const body = { session_id: "s", granted: true, token: 1, tag: "a", lease_for_ms: ttlMs, renewed_tags: ["a"] };
    const headers = { "content-type": "application/json", "mortise-cluster-id": "c" };
    const finish = () => respond(Object.assign(Readable.from([JSON.stringify(body)]), { statusCode: 200, headers }));
    const latency = this.latency(gateway, method);
    if (latency === 0) finish();
    else if (latency < Infinity) setTimeout(finish, latency);
    return { on: () => ({ end() {} }) };
  }

  /** Advances the time, and returns the gateways of the calls with a method that were sent meanwhile. */
  async run(ms: number, method = "KeepAlive"): Promise<number[]> {
    const before = this.calls.length;
    for (let elapsed = 0; elapsed < ms; elapsed += stepMs) {
      this.time += stepMs;
      this.tickTimers(stepMs);
      await settle();
    }
    return this.calls.slice(before).flatMap((call) => (call.method === method ? [call.gateway] : []));
  }
}

function simulatedTest(title: string, gateways: number, body: (w: World) => Promise<void>, maxSuspendMs?: number) {
  test(title, async (t) => {
    const w = new World((ms) => t.mock.timers.tick(ms));
    t.mock.timers.enable({ apis: ["setTimeout"] });
    // Unlike t.mock.method, an assignment does not record each of the many calls.
    const [{ now }, { uptime }, { now: wallTime }] = [performance, os, Date];
    performance.now = Date.now = () => w.time;
    os.uptime = () => w.time / 1000;
    t.mock.method(http, "request", w.request.bind(w));
    const endpoints = Array.from({ length: gateways }, (_, i) => `http://127.0.0.1:${i + 1}`);
    w.client = new Client({ endpoints, ttlMs, logger: { debug() {}, info() {}, warn() {} } });
    try {
      w.grant = await w.client.lock("a", { maxSuspendMs });
      await body(w);
      assert.ok(w.grant.remainingMs > 0);
    } finally {
      w.latency = () => 0;
      await w.client.close();
      [performance.now, os.uptime, Date.now] = [now, uptime, wallTime];
    }
  });
}

for (const gateways of [1, 3, 5, 12]) {
  for (const latencyMs of [1400, 2700, 4500, 7200]) {
    const body = async (w: World) => {
      const rounds = 15;
      w.latency = () => latencyMs;
      await w.run(3 * ttlMs);
      const { length } = await w.run((rounds * ttlMs) / 3);
      assert.ok(length <= 1.2 * rounds, `${length} renewals`);
      w.latency = () => 0;
      await w.run(ttlMs);
    };
    simulatedTest(`${gateways} gateways that all take ${latencyMs} ms get no retries`, gateways, body, 600_000);
  }
}

simulatedTest("a slowing gateway is left", 3, async (w) => {
  const slow = w.calls[0].gateway;
  for (let latencyMs = ttlMs / 100; latencyMs < ttlMs; latencyMs *= 1.25) {
    w.latency = (gateway) => (gateway === slow ? latencyMs : 0);
    await w.run(ttlMs / 3);
  }
  assert.ok(!(await w.run(ttlMs)).includes(slow));
});

simulatedTest("the retries in a slow cluster still reach every gateway in time", 12, async (w) => {
  const latencyMs = 1100;
  w.latency = () => latencyMs;
  await w.run(2 * ttlMs - stepMs);
  const silent = new Set<number>();
  w.latency = (gateway) => {
    if (silent.size < 11) silent.add(gateway);
    return silent.has(gateway) ? Infinity : latencyMs;
  };
  await w.run(2 * ttlMs);
});

for (const latencyMs of [1800, 2700, 3600, 4500]) {
  simulatedTest(`one gateway that takes ${latencyMs} ms does not hide the others`, 5, async (w) => {
    // The preferred gateway is late once, and then silent. The first alternative is slow, and the second is silent.
    const unassigned = [[1100, Infinity], [latencyMs], [Infinity], [0], [0]];
    const latencies: number[][] = [];
    w.latency = (gateway) => {
      const next = (latencies[gateway] ??= unassigned.shift()!);
      return next.length > 1 ? next.shift()! : next[0];
    };
    await w.run(3 * ttlMs);
  });
}

simulatedTest("calls allow the latency of recent renewals", 2, async (w) => {
  w.latency = (_, method) => (method === "KeepAlive" ? ttlMs / 2 : Infinity);
  await w.run(3 * ttlMs);
  w.client.lock("b").catch(() => {});
  assert.equal((await w.run(ttlMs / 2, "Acquire")).length, 1);
});
