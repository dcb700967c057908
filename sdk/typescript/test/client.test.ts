// Tests against a secure cluster. ops/test/conformance starts one, installs the packed SDK and sets the environment.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { copyFile } from "node:fs/promises";
import os from "node:os";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { build } from "esbuild";
import { Client, DeniedError, HeldError, InvalidError, LostError, UnavailableError } from "mortise-lock";
import { type Grant, idempotencyKey, MortiseError } from "mortise-lock";
import { DevServer } from "mortise-lock/testing";
import { link } from "./link.js";
import { realTime } from "./simulation.js";
// The simulations run first, because they would capture the timers of a session that another test has left open.
import "./failover.test.js";
import "./fast-waits.test.js";
import "./trace.test.js";
import "./contract.test.js";
import "./session.test.js";
import "./network.test.js";
import "./input.test.js";
import "./hook.test.js";
import "./using.test.js";
import "./server-binary.test.js";
import "./sets.test.js";
import "./fence-sqlite.test.js";

const validToken = process.env.TEST_TOKEN!;
const noCert = { certFile: undefined, keyFile: undefined };
const noWait = { timeoutMs: 0 };
const run = promisify(execFile);

/** Declares a test with two clients and a lock name of its own. */
function lockTest(title: string, body: (a: Client, b: Client, name: string) => Promise<void>) {
  test(title, { timeout: 180_000 }, async () => {
    await using a = Client.fromEnv({ name: "a", ttlMs: 600_000 }); // the service expires none of its holds
    await using b = Client.fromEnv({ name: "b", ttlMs: 600_000 });
    await body(a, b, `typescript/${title}`);
  });
}

async function eventually(condition: () => Promise<unknown>) {
  while (!(await condition())) await sleep(20);
}

lockTest("exclusive", async (a, b, name) => {
  const first = await b.lock(name);
  assert.ok(first.fenced && first.valid && first.remainingMs <= 582_000);
  for (const timeoutMs of [0, 3000]) {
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
  const listed = [];
  for await (const lock of a.list(name)) listed.push(`${lock.name} ${lock.mode}`);
  assert.deepEqual(listed, [`${name} shared`, `${name}/pool counted`]);
});

lockTest("renewal of both tiers with a refreshed token", async (_, b, name) => {
  using network = link();
  let failures = 0;
  await using client = Client.fromEnv({ ...noCert, ttlMs: 18_000, token: () => (failures-- > 0 ? "old" : validToken) });
  const grants = await Promise.all(Array.from({ length: 20 }, (_, i) => client.lock(`${name}/${i}`)));
  grants.push(await client.lock(name, { tier: "fast", ttlMs: 18_000 }));
  failures = 2;
  network.cut();
  await sleep(18_200);
  assert.ok(failures < 0 && grants.every((g) => g.valid));
  await assert.rejects(b.lock(name, { tier: "fast", ...noWait }), HeldError);
  await client.close();
  assert.ok(!grants.some((g) => g.valid));
  await b.lock(grants[0].name, noWait);
  assert.ok(!(await b.lock(name, { tier: "fast", ...noWait })).fenced);
});

lockTest("loss is signalled when credentials expire", async (_a, _b, name) => {
  using network = link();
  let token = validToken;
  const log: string[] = [];
  const logger = { debug: () => {}, info: () => {}, warn: (message: string) => log.push(message) };
  await using client = Client.fromEnv({ ...noCert, ttlMs: 3000, token: async () => token, logger });
  let message = "";
  // A stall can end the lease before a renewal is denied.
  await eventually(async () => {
    token = validToken;
    const { signal } = await client.lock(name);
    token = "expired";
    network.cut();
    if (!signal.aborted) await once(signal, "abort");
    return /denied \(last renewal/.test((message = signal.reason.message));
  });
  await eventually(async () => log.includes(message));
});

lockTest("blocked event loop", async (_a, _b, name) => {
  await using client = Client.fromEnv({ ttlMs: 3000 });
  const [x, y, z] = await Promise.all([1, 2, 3].map((i) => client.lock(`${name}/${i}`)));
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, Math.max(...[x, y, z].map((g) => g.remainingMs)) + 5);
  assert.ok(!x.valid && y.signal.aborted);
  assert.throws(() => z.signal.throwIfAborted(), LostError);
});

lockTest("suspend frees the lock after its delay", async (a, b, name) => {
  await b.close(); // its session would not survive the jump of the clock
  const grant = await a.lock(name, { lockDelayMs: 300 });
  const [uptime, wall, suspended] = [os.uptime, realTime.wall, performance.now()];
  [os.uptime, realTime.wall] = [() => uptime() + 600, () => wall() + 600_000];
  assert.ok(!grant.valid);
  [os.uptime, realTime.wall] = [uptime, wall]; // a step backwards must not revive it
  assert.throws(() => grant.check(), LostError);
  await a.lock(name);
  assert.ok(performance.now() - suspended > 290);
});

lockTest("TTL below the latency fails", async (_a, _b, name) => {
  using _network = link(50);
  await using client = Client.fromEnv({ requestTimeoutMs: 2000 });
  await assert.rejects(client.lock(name, { tier: "fast", ttlMs: 100, ...noWait }), /raise ttlMs|timed out/);
});

lockTest("forced release", async (a, _, name) => {
  const force = () => run(process.env.MORTISE_BIN!, ["lock", "release", name, "--force", "--reason", "test", "--yes"]);
  await assert.rejects(async () => {
    await using _grant = await a.lock(name);
    await force();
  }, LostError);
  await using client = Client.fromEnv({ ttlMs: 18_000 });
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

lockTest("close settles after all cleanup", async (_, b, name) => {
  await b.describe(name); // its connection has no latency
  using _network = link(100);
  const client = Client.fromEnv({ ttlMs: 600_000 });
  const fast = { tier: "fast", ttlMs: 600_000 } as const;
  const grant = await client.lock(name);
  const closed = new Promise((resolve) => grant.signal.addEventListener("abort", () => resolve(client.close())));
  void client.close();
  await closed;
  assert.deepEqual((await b.describe(name)).holders, []);

  const other = Client.fromEnv();
  void (await other.lock(name, fast)).release();
  await other.close();
  assert.deepEqual((await b.describe(name, { tier: "fast" })).holders, []);
});

lockTest("close frees no lock under running work", async (_, b, name) => {
  const scopes: ((client: Client, work: (grant: Grant) => Promise<void>) => Promise<unknown>)[] = [
    (client, work) => client.withLock(name, work),
    (client, work) => client.withLock(name, work, { tier: "fast", ttlMs: 600_000 }),
    (client, work) => client.campaign(name, work),
    async (client, work) => {
      await using grant = await client.lock(name);
      await work(grant);
    },
  ];
  for (const scope of scopes) {
    const client = Client.fromEnv({ ttlMs: 600_000 });
    const holders = async (lock: string) => {
      const infos = await Promise.all([b.describe(lock), b.describe(lock, { tier: "fast" })]);
      return infos.flatMap(({ holders }) => holders).length;
    };
    const idle = await client.lock(`${name}/idle`);
    const work = async (grant: Grant) => {
      await client.close();
      assert.deepEqual([grant.signal.reason.reason, await holders(name), await holders(idle.name)], ["closed", 1, 0]);
    };
    await assert.rejects(scope(client, work), (e: Error) => e instanceof MortiseError && /closed/.test(e.message));
    assert.equal(await holders(name), 0);
  }
});

lockTest("time limits near the latency leave nothing held", async (a, b, name) => {
  let limit = 5; // converges to the latency
  for (let i = 0; i < 100; i++) {
    const signal = AbortSignal.timeout(Math.round(limit));
    const released = a.lock(`${name}/${i}`, { signal }).then((grant) => grant.release());
    const raced = Promise.race([a.withLock(`${name}/raced/${i}`, () => {}), sleep(limit)]);
    limit *= await released.then(
      () => 0.9,
      () => 1.1,
    );
    await raced;
  }
  await eventually(async () => (await b.list(name).next()).done);
});

lockTest("a grant that loses a race is reported", async (_a, _b, name) => {
  const script = `import { Client } from "mortise-lock";
    const client = Client.fromEnv({ ttlMs: 18000 });
    globalThis.kept = await client.lock("${name}/kept");
    await Promise.race([client.lock("${name}"), Promise.resolve()]);
    const timer = setInterval(gc, 500);
    process.once("warning", () => (clearInterval(timer), client.close()));`;
  const { stderr } = await run(process.execPath, ["--expose-gc", "--input-type=module", "-e", script]);
  assert.deepEqual(stderr.match(/(?<=lock ").*(?=" stays held)/g), [name]);
});

lockTest("bundles and both module systems", async (_a, _b, name) => {
  const contents = `import { Client } from "mortise-lock";
    const { HeldError } = require("mortise-lock");
    require("mortise-lock/testing");
    const client = Client.fromEnv();
    client
      .withLock("${name}", () => client.lock("${name}", { timeoutMs: 0 }))
      .catch((e) => console.log(e.name, e instanceof HeldError));`;
  const stdin = { contents, resolveDir: "." };
  const options = { stdin, bundle: true, minify: true, platform: "node" as const, conditions: ["production"] };
  await build({ ...options, format: "esm", outfile: "bundle.mjs" });
  await build({ ...options, format: "cjs", outfile: "bundle.cjs" });
  const withRequire = `const require = (await import("node:module")).createRequire(import.meta.url); ${contents}`;
  for (const args of [["bundle.mjs"], ["bundle.cjs"], ["--input-type=module", "-e", withRequire]]) {
    assert.equal((await run(process.execPath, args)).stdout, "HeldError true\n");
  }
});

test("the test helper causes a loss and a suspension", { timeout: 180_000 }, async () => {
  await assert.rejects(DevServer.start("/missing/mortise"), /MORTISE_BIN/);
  await assert.rejects(DevServer.start("false"), /status 1/);
  await using server = await DevServer.start();
  const grant = await server.client({ ttlMs: 18_000 }).lock("lost");
  await server.forceRelease("lost");
  assert.equal(grant.signal.reason.reason, "forced");
  await assert.rejects(server.forceRelease("lost"), /no hold/);
  await server.client({ ttlMs: 600_000 }).withLock("reserved", () => {}, { minHoldMs: 3_600_000 });
  await server.forceRelease("reserved");

  const tokens: number[] = [];
  let reason = "";
  await server.client({ ttlMs: 6000, maxSuspendMs: 120_000 }).campaign("leader", async (leader, signal) => {
    if (tokens.push(leader.token) > 1) return;
    await server.outage(() => once(signal, "abort"));
    reason = signal.reason.reason;
    await leader.resumed(); // the term was interrupted, although the grant is valid again
  });
  assert.deepEqual([reason, ...tokens], ["suspended", tokens[0], tokens[0]]);
});

lockTest("callbacks that throw do not end the process", async (_a, _b, name) => {
  const script = `import { Client } from "mortise-lock";
    import { link } from "./link.js";
    const network = link();
    let token = process.env.TEST_TOKEN;
    const fail = () => { throw new Error("from a callback"); };
    const logger = { debug: fail, info: fail, warn: async (message) => (console.log(message), fail()) };
    const client = Client.fromEnv({ certFile: "", keyFile: "", ttlMs: 6000, token: () => token, logger });
    const lock = (i, onSuspect) => client.lock("${name}/" + i, { onSuspect });
    await Promise.all([lock(1, fail), lock(2, async () => fail())]);
    token = "expired";
    network.cut();`;
  const { stdout } = await run(process.execPath, ["--input-type=module", "-e", script]);
  assert.match(stdout, /is no longer held/);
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

lockTest("campaign", async (a, b, name) => {
  const tokens: number[] = [];
  const lead = async (grant: Grant, signal: AbortSignal) => {
    if (tokens.push(grant.token) === 1) return void (await grant.release()); // resigns
    if (tokens.length === 2) await sleep(60_000, undefined, { signal }); // until the maximum hold
    for await (const leader of b.observe(name)) return leader;
  };
  const leader = await a.campaign(name, lead, { value: "10.0.0.7:80", maxHoldMs: 2000 });
  assert.deepEqual([leader?.client, leader?.value, leader?.token], ["a", "10.0.0.7:80", tokens.at(-1)]);
  assert.ok(tokens.length >= 3 && !(await b.observe(name).next()).value);

  const stop = new AbortController();
  const stopped = async (grant: Grant, signal: AbortSignal) => {
    stop.abort(new Error(`stopped while ${grant.valid && !signal.aborted}`));
    tokens.length = Number(signal.aborted && grant.valid);
  };
  await assert.rejects(a.campaign(name, stopped, { signal: stop.signal }), /stopped while true/);
  assert.equal(tokens.length, 1);
  await assert.rejects(a.campaign(name, () => Promise.reject(new RangeError())), RangeError);
  await assert.rejects(a.campaign(name, () => a.close()), /closed/);
});

lockTest("an error after the term does not end the campaign", async (_a, _b, name) => {
  const log: string[] = [];
  await using client = Client.fromEnv({ logger: { debug() {}, info() {}, warn: (message) => log.push(message) } });
  const errors = [new Error("canceled")]; // some libraries do not pass on the reason of a signal
  const lead = async (_: Grant, signal: AbortSignal) => {
    if (errors.length === 0) return "led";
    if (!signal.aborted) await once(signal, "abort");
    throw errors.pop();
  };
  assert.equal(await client.campaign(name, lead, { maxHoldMs: 200 }), "led");
  assert.ok(log.some((line) => line.includes("canceled")));
});

lockTest("new connections use the current TLS files", async (_a, _b, name) => {
  await copyFile(process.env.MORTISE_CERT_FILE!, "ca.crt"); // not the CA
  await using client = Client.fromEnv({ caFile: "ca.crt" });
  await copyFile(process.env.MORTISE_CA_FILE!, "ca.crt");
  assert.ok((await client.lock(name)).valid);
});

test("idempotency key", () => {
  assert.equal(idempotencyKey("payout", "INV-7"), "0a8db23c-c495-8c20-b410-0383668c7dee");
  assert.equal(idempotencyKey("payé", "🔒", ""), "590b99c5-701e-8ff6-a398-592a31614138");
});

lockTest("errors", async (a, _, name) => {
  await assert.rejects(Client.fromEnv(noCert).lock(name), DeniedError);
  await assert.rejects(Client.fromEnv({ ...noCert, token: validToken }).lock("other/lock"), DeniedError);
  await assert.rejects(a.lock(""), InvalidError);
  await assert.rejects(a.lock(7n as never), /InvalidError: name must be a string/);
  await assert.rejects(a.lock(name, { timeoutMs: "5" as never }), /InvalidError: timeoutMs must be a number/);
  await assert.rejects(a.lock(name, { timeout: 5 } as never), /InvalidError: an option .*'timeout'/);
  await assert.rejects(a.lock(name, { tier: "fast", mode: "shared" }), InvalidError);
  assert.throws(() => new Client({ endpoints: ["127.0.0.1:7421"] }), InvalidError);
  assert.throws(() => new Client({ endpoints: ["http://10.0.0.1:7421"], token: validToken }), InvalidError);
  const untrusting = Client.fromEnv({ caFile: undefined, requestTimeoutMs: 500 });
  await assert.rejects(untrusting.lock(name, noWait), /certificate|timed/);
  const foreign = Client.fromEnv({ clusterId: "1".repeat(32), requestTimeoutMs: 300 });
  await assert.rejects(foreign.lock(name, noWait), UnavailableError);
});
