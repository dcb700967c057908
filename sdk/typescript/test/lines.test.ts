// Tests of several acquires of one fast lock.

import assert from "node:assert/strict";
import { HeldError } from "mortise-lock";
import { simulatedTest, type Simulation } from "./simulation.js";

const fast = { tier: "fast" } as const;
const roundTripMs = 5;

/** Serves a single fast lock, and returns its state. An attempt that blocks gets no response. */
function serveOneLock(s: Simulation): { token: number } {
  const lock = { token: 0 };
  s.start(3);
  s.serve = ({ method, body, respond }) => {
    if (body.wait_ms) return;
    if (method === "Release" && lock.token === body.token) lock.token = 0;
    if (method === "Acquire") lock.token ||= body.token;
    const response = { granted: lock.token === body.token, token: body.token, lease_for_ms: 8000, holder: "holder" };
    setTimeout(() => respond(response), roundTripMs);
  };
  return lock;
}

/** Returns the times of the grants of some waiters, counted from the release of a first holder. */
async function passThrough(s: Simulation, waiters: number, work: () => unknown): Promise<number[]> {
  serveOneLock(s);
  const [first] = await Promise.all([s.client.lock("f", fast), s.runUntil(100)]);
  const times: number[] = [];
  const run = async () => {
    times.push(Math.round(s.time - 1000));
    await work();
  };
  const calls = Array.from({ length: waiters }, () => s.client.withLock("f", run, fast));
  await s.runUntil(1000);
  await Promise.all([first.release(), ...calls, s.runUntil(10_000)]);
  return times;
}

simulatedTest("a fast lock passes to the next waiter in one round trip", async (s) => {
  const times = await passThrough(s, 50, () => {});
  assert.deepEqual(times, Array.from({ length: 50 }, (_, i) => (i + 1) * roundTripMs));
  assert.equal(s.requests.filter(({ method }) => method === "Acquire").length, 1 + 2 * 50);
});

simulatedTest("handovers pause for other clients", async (s) => {
  const times = await passThrough(s, 4, () => new Promise((resolve) => setTimeout(resolve, 1000)));
  assert.deepEqual(times, [5, 1260, 2265, 3520]);
});

simulatedTest("workers that repeat their acquires leave the lock free in a pause", async (s) => {
  serveOneLock(s);
  const times: number[] = [];
  const work = () => {
    times.push(s.time);
    return new Promise((resolve) => setTimeout(resolve, 20));
  };
  const repeat = async () => {
    while (s.time < 2000) await s.client.withLock("f", work, fast);
  };
  await Promise.all([repeat(), repeat(), repeat(), repeat(), s.runUntil(3000)]);
  const pauses = times.filter((time, i) => time < 2000 && time - times[i - 1] >= 250);
  assert.equal(pauses.length, 1);
});

simulatedTest("one waiter polls the lock of another client", async (s) => {
  const lock = serveOneLock(s);
  lock.token = 1;
  const timesOut = (timeoutMs: number) => assert.rejects(s.client.lock("f", { ...fast, timeoutMs }), HeldError);
  const failures = [timesOut(2000), timesOut(1000)];
  const last = s.client.lock("f", fast);
  await s.runUntil(1500);
  assert.deepEqual(s.requests.map(({ body }) => !!body.wait_ms), [false, false, false, true]);
  lock.token = 0;
  await Promise.all([...failures, s.runUntil(2100)]);
  assert.ok((await last).valid);
});
