// Tests against a secure cluster. `make conformance` starts one, installs the packed SDK and sets the environment.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import os from "node:os";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { Client, DeniedError, HeldError, InvalidError, LostError, UnavailableError } from "mortise-lock";

const validToken = process.env.TEST_TOKEN!;
const noCert = { certFile: undefined, keyFile: undefined };
const noWait = { timeoutMs: 0 };
const run = promisify(execFile);

/** Declares a test with two clients and a lock name of its own. */
function lockTest(title: string, body: (a: Client, b: Client, name: string) => Promise<void>) {
  test(title, { timeout: 60_000 }, async () => {
    await using a = Client.fromEnv({ name: "a", ttlMs: 600_000 }); // the service expires none of its holds
    await using b = Client.fromEnv({ name: "b" });
    await body(a, b, `typescript/${title}`);
  });
}

async function eventually(condition: () => Promise<unknown>) {
  while (!(await condition())) await sleep(20);
}

lockTest("exclusive", async (a, b, name) => {
  const first = await b.lock(name);
  assert.ok(first.fenced && first.valid && first.remainingMs <= 9700);
  for (const timeoutMs of [0, 50]) {
    await assert.rejects(a.lock(name, { timeoutMs }), { name: "HeldError", holder: "b" });
  }
  assert.ok(await first.release());
  assert.ok(first.signal.aborted && !(await first.release()));
  assert.ok((await a.lock(name, { timeoutMs: 5000 })).token > first.token);
});

lockTest("shared and counted", async (a, b, name) => {
  for (const client of [a, b]) await client.lock(name, { mode: "shared", ...noWait });
  await assert.rejects(a.lock(name, noWait), HeldError);
  const counted = { mode: "counted", limit: 3, ...noWait } as const;
  await a.lock(`${name}/pool`, { ...counted, permits: 2 });
  await assert.rejects(b.lock(`${name}/pool`, { ...counted, permits: 2 }), HeldError);
  await b.lock(`${name}/pool`, counted);
  assert.deepEqual((await a.describe(`${name}/pool`)).holders.map((h) => h.client + h.permits), ["a2", "b1"]);
});

lockTest("renewal of both tiers with a refreshed token", async (_, b, name) => {
  let failures = 0;
  await using client = Client.fromEnv({ ...noCert, ttlMs: 3000, token: () => (failures-- > 0 ? "old" : validToken) });
  const grants = [];
  // The KeepAlive that names these exceeds the size limit of other calls.
  for (let i = 0; i < 80; i++) grants.push(await client.lock(`${name}/${i}/${'"'.repeat(430)}`));
  grants.push(await client.lock(name, { tier: "fast", ttlMs: 3000 }));
  failures = 2;
  await sleep(3200);
  assert.ok(failures < 0 && grants.every((g) => g.valid));
  await assert.rejects(b.lock(name, { tier: "fast", ...noWait }), HeldError);
  await client.close();
  assert.ok(!grants.some((g) => g.valid));
  await b.lock(grants[0].name, noWait);
  assert.ok(!(await b.lock(name, { tier: "fast", ...noWait })).fenced);
});

lockTest("loss is signalled when credentials expire", async (_a, _b, name) => {
  let token = validToken;
  await using client = Client.fromEnv({ ...noCert, ttlMs: 1000, token: async () => token });
  const { signal } = await client.lock(name);
  token = "expired";
  await once(signal, "abort");
  assert.match(signal.reason.message, /denied \(last renewal/);
});

lockTest("blocked event loop", async (_a, _b, name) => {
  await using client = Client.fromEnv({ ttlMs: 1000 });
  const [x, y, z] = await Promise.all([1, 2, 3].map((i) => client.lock(`${name}/${i}`)));
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, Math.max(...[x, y, z].map((g) => g.remainingMs)) + 5);
  assert.ok(!x.valid && y.signal.aborted);
  await assert.rejects(async () => {
    await using grant = z;
    grant.signal.throwIfAborted();
  }, LostError);
});

lockTest("suspend frees the lock after its delay", async (a, b, name) => {
  await b.close(); // its session would not survive the jump of the clock
  const grant = await a.lock(name, { lockDelayMs: 300 });
  const [uptime, wall, suspended] = [os.uptime, Date.now, performance.now()];
  [os.uptime, Date.now] = [() => uptime() + 600, () => wall() + 600_000];
  assert.ok(!grant.valid);
  [os.uptime, Date.now] = [uptime, wall]; // a step backwards must not revive it
  assert.throws(() => grant.check(), LostError);
  await a.lock(name);
  assert.ok(performance.now() - suspended > 290);
});

lockTest("TTL below the latency fails", async (_a, _b, name) => {
  await using client = Client.fromEnv({ ...noCert, requestTimeoutMs: 2000, token: () => sleep(50, validToken) });
  await assert.rejects(client.lock(name, { tier: "fast", ttlMs: 100 }), /raise ttlMs/);
});

lockTest("forced release", async (a, _, name) => {
  const force = () => run(process.env.MORTISE_BIN!, ["lock", "release", name, "--force", "--reason", "test", "--yes"]);
  await assert.rejects(async () => {
    await using _grant = await a.lock(name);
    await force();
  }, LostError);
  await using client = Client.fromEnv({ ttlMs: 3000 });
  const { signal } = await client.lock(name);
  await Promise.all([once(signal, "abort"), force()]);
  assert.equal(signal.reason.reason, "forced");
});

lockTest("abort and close end waits", async (a, b, name) => {
  await b.lock(name);
  for (const close of [false, true]) {
    const controller = new AbortController();
    const rejected = assert.rejects(a.lock(name, { signal: controller.signal }), close ? /closed/ : /AbortError/);
    await eventually(async () => (await b.describe(name)).waiters);
    await (close ? a.close() : controller.abort());
    await rejected;
    await eventually(async () => !(await b.describe(name)).waiters);
  }
});

lockTest("idle client lets the process exit", async (_a, _b, name) => {
  const script = `import { Client } from "mortise-lock";
    await (await Client.fromEnv({ ttlMs: 600000 }).lock("${name}")).release();`;
  await run(process.execPath, ["--input-type=module", "-e", script]);
});

lockTest("value, minimum hold and watch", async (a, b, name) => {
  const states = b.watch(name);
  assert.deepEqual((await states.next()).value.holders, []);
  const grant = await a.lock(name, { value: "10.0.0.7:80", minHoldMs: 60_000 });
  assert.equal((await states.next()).value.holders[0].value, "10.0.0.7:80");
  await assert.rejects(b.lock(name, noWait), { value: "10.0.0.7:80" });
  await grant.release();
  assert.ok((await states.next()).value.delayedMs > 0);
  await assert.rejects(b.lock(name, noWait), HeldError);
});

lockTest("errors", async (a, _, name) => {
  await assert.rejects(Client.fromEnv(noCert).lock(name), DeniedError);
  await assert.rejects(Client.fromEnv({ ...noCert, token: validToken }).lock("other/lock"), DeniedError);
  await assert.rejects(a.lock(""), InvalidError);
  await assert.rejects(a.lock(name, { tier: "fast", mode: "shared" }), InvalidError);
  assert.throws(() => new Client({ endpoints: ["127.0.0.1:7421"] }), InvalidError);
  assert.throws(() => new Client({ endpoints: ["http://10.0.0.1:7421"], token: validToken }), InvalidError);
  await assert.rejects(Client.fromEnv({ caFile: undefined, requestTimeoutMs: 500 }).lock(name), /certificate|timed/);
  const foreign = Client.fromEnv({ clusterId: "1".repeat(32), requestTimeoutMs: 300 });
  await assert.rejects(foreign.lock(name), UnavailableError);
});
