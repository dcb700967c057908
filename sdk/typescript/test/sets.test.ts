// Tests of lockAll, lockAny and share that the scenarios of all SDKs cannot express.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type { Client, Grant, Grants } from "mortise-lock";
import { DevServer } from "mortise-lock/testing";
import { internal, simulatedTest } from "./simulation.js";

const { turnOf } = internal("./sets.js");
const { quotaOf } = internal("./share.js");

async function eventually(condition: () => unknown) {
  while (!(await condition())) await sleep(20);
}

async function inUse(client: Client, prefix: string): Promise<string[]> {
  const names = [];
  for await (const { name } of client.list(prefix)) names.push(name);
  return names;
}

async function stopped(signal: AbortSignal): Promise<void> {
  if (!signal.aborted) await once(signal, "abort");
}

test("the name of a turn loses whole characters of a long first name", () => {
  assert.equal(turnOf(["a", "b"]), "a#pool-7e18f737311b2dc3-turn");
  assert.equal(turnOf(["🔒".repeat(128)]), `${"🔒".repeat(121)}#pool-54551fbc076431f2-turn`);
});

test("quotas add up, and favour older members", () => {
  const tokens = [30, 10, 40, 20];
  assert.deepEqual([10, 20, 30, 40, 50].map((own) => quotaOf(14, tokens, own)), [4, 4, 3, 3, 0]);
});

simulatedTest("a worker below its quota leaves after failures at different times", async (s) => {
  const [failure, partitions] = [new RangeError(), 50];
  const holders = [{ holder: "", token: 1, mode: "counted", permits: 1, held_for_ms: 0 }];
  const responses: Record<string, (body: any) => object | false> = {
    OpenSession: () => ({ session_id: "s" }),
    Acquire: () => ({ granted: true, token: 1, lease_for_ms: 600_000, tag: "t" }),
    KeepAlive: () => ({ lease_for_ms: 600_000, renewed_tags: ["t"] }),
    Describe: ({ wait_ms }) => !wait_ms && { holders, waiters: 0, limit: partitions, delayed_ms: 0, version: "v" },
    // Another client holds partition 0.
    FindFree: ({ names }) => names.length > 1 && { free: names.filter((name: string) => name !== "g/0") },
    Release: () => ({ released: true }),
  };
  s.serve = ({ method, body, respond }) => {
    const response = responses[method](body);
    if (response) respond(response);
  };
  s.start(1, { ttlMs: 600_000, logger: { debug() {}, info() {}, warn() {} } });
  const work = (partition: number) => new Promise((_, reject) => setTimeout(() => reject(failure), partition * 1000));
  let outcome: unknown;
  s.client.share("g", partitions, work).catch((e) => (outcome = e));
  await s.runUntil(600_000, () => outcome);
  assert.equal(outcome, failure);
});

test("sets", { timeout: 180_000 }, async (t) => {
  const server = await DevServer.start();
  t.after(() => server.close());
  const [a, b] = [1, 2].map(() => server.client({ ttlMs: 600_000 })); // the service expires none of their holds

  await t.test("lockAll frees its later fast locks while it waits", async () => {
    const fast = { tier: "fast", ttlMs: 600_000 } as const;
    const first = await b.lock("fast/1", fast);
    const all = a.lockAll(["fast/1", "fast/2"], fast);
    await sleep(200);
    await (await b.lock("fast/2", fast)).release();
    await first.release();
    assert.ok(await (await all).release());
  });

  await t.test("lockAll takes more names than a batch", async () => {
    const names = Array.from({ length: 4098 }, (_, i) => `many/${String(i).padStart(4, "0")}`);
    await using grants = await a.lockAll([...names].reverse());
    assert.deepEqual([...grants].map((grant) => grant.name), names);
  });

  await t.test("a pool's locks end with a lost grant", async () => {
    const work = (_: Grant, signal: AbortSignal) => stopped(signal);
    await assert.rejects(a.withLockAny(["lost/1", "lost/2"], work, { maxHoldMs: 200 }), { reason: "max_hold" });
    await eventually(async () => (await inUse(b, "lost/")).length === 0);
  });

  await t.test("the signal of lockAny has no effect on its grant", async () => {
    const controller = new AbortController();
    await using grant = await a.lockAny(["kept/1"], { signal: controller.signal });
    controller.abort();
    await eventually(async () => (await inUse(b, "kept/")).length === 1);
    grant.check();
    await assert.rejects(b.lockAny([grant.name], { timeoutMs: 0 }), /HeldError: none of the 1 names is free/);
  });

  await t.test("withLockSome runs its function under all its locks, and starts their minimum holds", async () => {
    await using _ = await b.lock("some/2");
    const work = async (grants: Grants) => {
      await assert.rejects(b.lock("some/3", { timeoutMs: 0 }), { name: "HeldError" });
      return [...grants].map((grant) => grant.name);
    };
    const names = ["some/3", "some/2", "some/1"];
    assert.deepEqual(await a.withLockSome(names, 2, work, { minHoldMs: 60_000 }), ["some/1", "some/3"]);
    await assert.rejects(a.lockSome(names, 2, { timeoutMs: 0 }), /HeldError: fewer than 2 of the 3 names are free/);
    assert.ok((await b.describe("some/3")).delayedMs > 0);
    for (const count of [0, 1.5, 4, "2", undefined]) {
      await assert.rejects(a.lockSome([...names, ...names], count as never), /InvalidError: count must be .* 1 to 3/);
    }
  });

  await t.test("the function of withLockSome stops when one lock is lost", async () => {
    const work = (_: Grants, signal: AbortSignal) => stopped(signal);
    await assert.rejects(a.withLockSome(["gone/1", "gone/2"], 2, work, { maxHoldMs: 500 }), { reason: "max_hold" });
    await eventually(async () => (await inUse(b, "gone/")).length === 0);
  });

  await t.test("share resolves as a function that ends by itself, after the others", async () => {
    const running = new Set<number>();
    const work = async (partition: number, grant: Grant, signal: AbortSignal) => {
      if (running.add(partition).size < 3) await stopped(signal);
      await sleep(50);
      if (grant.valid) running.delete(partition); // a last write passes the fence
      return signal.aborted;
    };
    assert.deepEqual([await a.share("ends", 3, work), running.size, await inUse(b, "ends/")], [false, 0, []]);
  });

  await t.test("a partition gets a new term after its function has resigned", async () => {
    let terms = 0;
    assert.equal(await a.share("resigns", 1, (_, grant) => (++terms < 3 ? grant.release().then(() => 0) : terms)), 3);
  });

  await t.test("a stuck function keeps only its own partition after the grace period", async () => {
    const [leave, unstick, stop] = [new AbortController(), new AbortController(), new AbortController()];
    const signals = new Map<number, AbortSignal>();
    const stuck = (partition: number, _: Grant, signal: AbortSignal) => {
      signals.set(partition, signal);
      return stopped(partition === 0 ? unstick.signal : signal);
    };
    const leaving = assert.rejects(a.share("stuck", 3, stuck, { signal: leave.signal }), { name: "AbortError" });
    await eventually(() => signals.size === 3);
    const owned = new Set<number>();
    const work = (partition: number, _: Grant, signal: AbortSignal) => owned.add(partition) && stopped(signal);
    const staying = assert.rejects(b.share("stuck", 3, work, { signal: stop.signal }), { name: "AbortError" });
    await eventually(() => [...signals.values()].some((signal) => signal.reason?.reason === "REBALANCED"));
    leave.abort();
    await eventually(() => owned.size === 2);
    assert.ok(!owned.has(0));
    unstick.abort();
    await leaving;
    await eventually(() => owned.size === 3);
    stop.abort();
    await staying;
  });

  await t.test("a reservation has a value", async () => {
    await a.reserve("frozen", 60_000, { value: "release 7" });
    await a.reserve("plain", 60_000);
    const locks = await Promise.all(["frozen", "plain"].map((name) => b.describe(name)));
    assert.deepEqual(locks.map((lock) => lock.reservation?.value), ["release 7", ""]);
  });
});
