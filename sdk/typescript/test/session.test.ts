// Tests of the requests of a session, with scripted gateways and a clock that only the test advances.

import assert from "node:assert/strict";
import { once } from "node:events";
import type http from "node:http";
import type { AddressInfo } from "node:net";
import os from "node:os";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, type Grant, HeldError, InvalidError, type LockOptions } from "mortise-lock";
import { realTime } from "./simulation.js";
import { socketServer } from "./sockets.js";

const ttlMs = 9000;
const [stepMs, intervalMs] = [ttlMs / 9, ttlMs / 3];

interface Call {
  method: string;
  gateway: number;
  body: any;
}

async function eventually(condition: () => unknown) {
  while (!condition()) await sleep(5);
}

const rejection = (status: number, reason: string) => ({ status, error: { code: "X", reason, message: reason } });
const renewed = (...tags: string[]) => ({ lease_for_ms: ttlMs, renewed_tags: tags });
const held = (tag: string) => ({ state: "held", tag });

/** Gateways and their client. By default a lock is granted with the first letter of its name as the tag. */
class Script {
  readonly calls: Call[] = [];
  readonly respond: Record<string, (body: any, gateway: number) => unknown> = {
    OpenSession: () => ({ session_id: `s${this.sent("OpenSession").length}` }),
    Acquire: ({ name, seq }) => ({ granted: true, token: seq, lease_for_ms: ttlMs, tag: name[0] }),
    KeepAlive: ({ tags }) => renewed(...Object.keys(tags)),
  };
  readonly servers: http.Server[];
  readonly log: string[] = [];
  readonly grants: Grant[] = []; // the client would warn of a dropped one
  client!: Client;
  time = Math.ceil(performance.now());

  constructor(gateways: number) {
    this.servers = Array.from({ length: gateways }, (_, gateway) => this.serve(gateway));
  }

  private serve(gateway: number): http.Server {
    return socketServer(({ method, body }) => {
      assert.ok(Buffer.byteLength(JSON.stringify(body)) <= 2 ** 20);
      this.calls.push({ method, gateway, body });
      return this.respond[method]?.(body, gateway);
    });
  }

  sent(method: string): any[] {
    return this.calls.filter((call) => call.method === method).map(({ body }) => body);
  }

  /** Advances the clock, and returns the KeepAlives that follow, of which there must be `count`. */
  async advance(ms: number, count: number): Promise<Call[]> {
    const before = this.calls.length;
    const keepAlives = () => this.calls.slice(before).filter(({ method }) => method === "KeepAlive");
    this.time += ms + 0.001; // so that a rounding error cannot postpone a renewal
    await eventually(() => keepAlives().length >= count);
    await sleep(250); // the client reads the clock every 100 ms
    assert.equal(keepAlives().length, count);
    return keepAlives();
  }

  async lock(...names: string[]): Promise<Grant[]> {
    const grants = [];
    for (const name of names) grants.push(await this.client.lock(name));
    this.grants.push(...grants);
    return grants;
  }

  /** Acquires a lock that may be suspended, and makes all renewals fail. */
  async lockBeforeOutage(name: string, options: LockOptions = {}): Promise<Grant> {
    this.respond.KeepAlive = () => rejection(503, "UNAVAILABLE");
    const grant = await this.client.lock(name, { maxSuspendMs: 100_000, ...options });
    this.grants.push(grant);
    return grant;
  }

  /** Advances the clock, and waits until a KeepAlive has followed. */
  async advanceToRenewal(ms: number): Promise<void> {
    const before = this.sent("KeepAlive").length;
    this.time += ms;
    await eventually(() => this.sent("KeepAlive").length > before);
  }
}

function scriptedTest(title: string, body: (s: Script) => Promise<void>) {
  test(title, { timeout: 180_000 }, async (t) => {
    const s = new Script(2);
    t.mock.method(realTime, "monotonic", () => s.time);
    t.mock.method(os, "uptime", () => s.time / 1000);
    t.mock.method(realTime, "wall", () => s.time);
    await Promise.all(s.servers.map((server) => once(server.listen(0, "127.0.0.1"), "listening")));
    const endpoints = s.servers.map((server) => `http://127.0.0.1:${(server.address() as AddressInfo).port}`);
    const log = (message: string) => s.log.push(message);
    s.client = new Client({ endpoints, ttlMs, logger: { debug() {}, info: log, warn: log } });
    try {
      await body(s);
    } finally {
      await s.client.close();
      for (const server of s.servers) server.close();
    }
  });
}

const tagsOf = ({ body }: Call) => Object.keys(body.tags).sort().join("");
/** Whether a grant was received or extended at the current time. */
const fresh = (grant: Grant) => Math.round(grant.remainingMs) === 0.97 * ttlMs - 25;

for (const option of ["minHoldMs", "lockDelayMs"]) {
  scriptedTest(`a grant with ${option} is returned after its confirmation`, async (s) => {
    const grant = s.respond.Acquire;
    s.respond.Acquire = (body, gateway) => (body.token === 1 ? rejection(400, "STALE_REQUEST") : grant(body, gateway));
    assert.equal((await s.client.lock("a", { [option]: 1000 })).token, 2);
    assert.ok(s.sent("Acquire").every(({ provisional }) => provisional));
    const sent = s.sent("Acquire").map(({ seq, token }) => `${seq}:${token ?? ""}`);
    assert.deepEqual(sent, ["1:", "1:1", "2:", "2:2"]);
  });
}

scriptedTest("a busy client names no holds", async (s) => {
  const grants = await s.lock(...Array.from({ length: 200 }, (_, i) => "ab"[i % 2] + i));
  s.respond.KeepAlive = async ({ tags }) => {
    await (await s.client.lock("a-short")).release();
    return renewed(...Object.keys(tags));
  };
  const bodies = [];
  for (let i = 0; i < 3; i++) {
    bodies.push((await s.advance(intervalMs, 1))[0].body);
    await eventually(() => grants.every(fresh));
  }
  assert.deepEqual(bodies, [
    { session_id: "s1", checksum_below: 0, tags: { a: 0, b: 0 } },
    { session_id: "s1", checksum_below: 201, tags: { a: 10_000, b: 10_100 } },
    { session_id: "s1", checksum_below: 202, tags: { a: 10_000, b: 10_100 } },
  ]);
});

scriptedTest("a renewal extends a grant that arrives while it is in flight", async (s) => {
  const [early] = await s.lock("a1");
  const gate = new AbortController();
  const opened = once(gate.signal, "abort");
  s.respond.KeepAlive = () => opened.then(() => renewed("a"));
  await s.advance(intervalMs, 1);
  s.respond.Acquire = ({ seq }) => ({ granted: true, token: seq, lease_for_ms: ttlMs / 2, tag: "a" });
  const [slow] = await s.lock("a2");
  gate.abort();
  await eventually(() => fresh(early));
  assert.ok(fresh(slow));
});

scriptedTest("a changed tag names only the affected holds", async (s) => {
  const [kept, forced, moved, late] = await s.lock("a1", "a2", "b3", "b4");
  const changed_tags = [
    { tag: "a", next_tag: "c", affected: [2, 99] },
    { tag: "b", next_tag: "", affected: [] },
  ];
  const states: Record<string, object> = { a2: { state: "lost", reason: "forced" }, b3: held("d") };
  s.respond.KeepAlive = ({ holds }) => {
    return { ...renewed(), changed_tags, holds: holds?.map(({ name }: Grant) => states[name] ?? { state: "unknown" }) };
  };
  const names = ({ body }: Call) => body.holds.map(({ name, token }: Grant) => `${name}:${token}`);
  assert.deepEqual(names((await s.advance(intervalMs, 2))[1]), ["a2:2", "b3:3", "b4:4"]);
  await eventually(() => fresh(moved));
  assert.deepEqual([fresh(kept), forced.signal.reason.reason, fresh(late)], [true, "forced", false]);

  states.b4 = held("e");
  assert.deepEqual((await s.advance(stepMs, 1)).map(names), [["b4:4"]]);
  await eventually(() => fresh(late));
  s.respond.KeepAlive = () => renewed("c", "d", "e");
  assert.deepEqual((await s.advance(2 * stepMs, 1)).map(tagsOf), ["cde"]);
});

scriptedTest("affected holds are named in batches", async (s) => {
  const grants = await s.lock(...Array.from({ length: 400 }, (_, i) => `a${i}${"\u0001".repeat(500)}`));
  const changed_tags = [{ tag: "a", next_tag: "", affected: [] }];
  s.respond.KeepAlive = ({ holds }) => ({ ...renewed(), changed_tags, holds: holds?.map(() => held("b")) });
  await s.advance(intervalMs, 3);
  await eventually(() => grants.every(fresh));
  assert.equal(s.sent("OpenSession").length, 1);
});

scriptedTest("the watermark passes a queued acquire, but not an unanswered one", async (s) => {
  const grant = s.respond.Acquire;
  s.respond.Acquire = (body, gateway) => {
    if (s.sent("Acquire").length === 1) return { granted: false, queued: true, holder: "x", tag: "w" };
    return ["wait", "silent"].includes(body.name) ? new Promise(() => {}) : grant(body, gateway);
  };
  const silent = new AbortController();
  s.client.lock("wait").catch(() => {});
  await eventually(() => s.sent("Acquire").length === 2);
  const abandoned = s.client.lock("silent", { signal: silent.signal }).catch(() => {});
  await eventually(() => s.sent("Acquire").length === 3);
  await s.lock("a", "a");
  silent.abort();
  await abandoned;
  await s.lock("a");
  const numbers = s.sent("Acquire").map(({ seq, first_incomplete_seq }) => `${seq}:${first_incomplete_seq}`);
  assert.deepEqual(numbers, ["1:1", "1:2", "2:2", "3:2", "4:2", "5:5"]);
  for (const _ of [1, 2]) assert.deepEqual((await s.advance(intervalMs, 1)).map(tagsOf), ["aw"]);
});

scriptedTest("the tags of short holds are renewed once, and an unused session closes", async (s) => {
  for (const name of ["a", "b", "a", "b"]) {
    await (await s.client.lock(name)).release();
    assert.deepEqual((await s.advance(intervalMs, 1))[0].body.tags, { [name]: 0 });
  }
  await s.advance(intervalMs, 0);
  assert.deepEqual(s.sent("CloseSession"), []);
  await s.advance(ttlMs, 0);
  await eventually(() => s.sent("CloseSession").length);
  await s.lock("a");
  assert.deepEqual(s.sent("Acquire").map(({ session_id }) => session_id), ["s1", "s1", "s1", "s1", "s2"]);
});

scriptedTest("only unknown orphans are cancelled", async (s) => {
  const [, released] = await s.lock("a1", "a2");
  const unknown = Array.from({ length: 20 }, (_, i) => 100 + i);
  s.respond.KeepAlive = async () => {
    await released.release();
    await (await s.client.lock("a3")).release();
    return { ...renewed("a"), orphans: [1, 2, 3, ...unknown].map((seq) => ({ name: `a${seq}`, seq })) };
  };
  await s.advance(intervalMs, 1);
  await eventually(() => s.sent("Cancel").length >= unknown.length);
  await s.advance(0, 0);
  assert.deepEqual(s.sent("Cancel").map(({ seq }) => seq).sort(), unknown);
});

scriptedTest("an ended acquire takes a new seq, and an ended session is replaced", async (s) => {
  const [old] = await s.lock("a");
  const grant = s.respond.Acquire;
  const reasons = ["HOLD_ENDED", "STALE_REQUEST", "CANCELLED", "SESSION_ENDED", "SESSION_COPIED"];
  s.respond.Acquire = (body, gateway) => (reasons.length ? rejection(409, reasons.shift()!) : grant(body, gateway));
  await s.lock("b");
  const identities = s.sent("Acquire").map(({ session_id, seq }) => `${session_id}:${seq}`);
  assert.deepEqual(identities, ["s1:1", "s1:2", "s1:3", "s1:4", "s1:5", "s2:1", "s3:1"]);
  await s.advance(intervalMs, 2);
  await eventually(() => fresh(old));
});

scriptedTest("close lists tags, and the names of the latest and the unanswered acquires", async (s) => {
  await s.lock("a1", "a2");
  await (await s.client.lock("b")).release();
  s.respond.Acquire = ({ name }) => (name === "busy" ? { granted: false, holder: "x" } : new Promise(() => {}));
  await assert.rejects(s.client.lock("busy", { timeoutMs: 0 }), HeldError);
  const unanswered = assert.rejects(s.client.lock("silent"), /closed/);
  await eventually(() => s.sent("Acquire").length === 5);
  await Promise.all([s.client.close(), unanswered]);
  const [{ nonce }] = s.sent("Acquire");
  assert.deepEqual(s.sent("CloseSession"), [{ session_id: "s1", tags: ["a", "b"], names: ["busy", "silent"], nonce }]);
});

scriptedTest("renewals continue after a fault of the runtime", async (s) => {
  const [grant] = await s.lock("a");
  const clock = realTime.monotonic;
  realTime.monotonic = () => assert.fail("a passing fault");
  try {
    await eventually(() => s.log.some((line) => line.includes("a passing fault")));
  } finally {
    realTime.monotonic = clock;
  }
  await s.advance(intervalMs, 1);
  await eventually(() => fresh(grant));
});

scriptedTest("the signals of scoped work read the clock", async (s) => {
  s.respond.KeepAlive = () => rejection(503, "UNAVAILABLE");
  const reads: Record<string, (signal: AbortSignal) => unknown> = {
    aborted: (signal) => assert.ok(signal.aborted),
    reason: (signal) => assert.equal(signal.reason.reason, "max_hold"),
    throwIfAborted: (signal) => assert.throws(() => signal.throwIfAborted(), { name: "LostError" }),
  };
  for (const [name, read] of Object.entries(reads)) {
    let terms = 0;
    const work = (_: Grant, signal: AbortSignal) => {
      if (terms++ === 1) return;
      s.time += 20;
      read(signal);
    };
    await s.client.campaign(name, work, { maxHoldMs: 10 });
    await assert.rejects(s.client.withLock(name, work, { maxHoldMs: 10 }), { name: "LostError" });
    const outer = await s.client.lock(name, { maxHoldMs: 10 });
    await s.client.withLock("inner", work, { signal: outer.signal });
    assert.equal(terms, 4);
  }
  assert.ok(!s.log.some((line) => line.includes("after its term")));
});

scriptedTest("a malformed reply does not end a call", async (s) => {
  const failures = [{ status: 429, error: "slow down" }];
  s.respond.OpenSession = () => failures.pop() ?? { session_id: "s" };
  const ticker = setInterval(() => (s.time += 5), 5);
  await s.lock("a").finally(() => clearInterval(ticker));
});

scriptedTest("close keeps the lock-delay of a lost hold", async (s) => {
  const grant = await s.client.lock("a", { maxHoldMs: 10, lockDelayMs: 60_000 });
  s.time += 20;
  assert.ok(!grant.valid);
  await s.client.close();
  assert.deepEqual([...s.sent("Release"), ...s.sent("CloseSession")], []);
});

const deadlineMs = 0.97 * ttlMs - 25;

scriptedTest("suspended grants resume by tag, with new signals and one log line each way", async (s) => {
  const events: string[] = [];
  const hooks = { onSuspend: () => events.push("suspend"), onResume: () => events.push("resume") };
  const paused = await s.lockBeforeOutage("a", hooks);
  const fenced = await s.lockBeforeOutage("b", { ...hooks, continueFenced: true });
  const [pausedSignal, fencedSignal] = [paused.signal, fenced.signal];
  await s.advanceToRenewal(ttlMs);
  assert.deepEqual([paused.suspended, paused.valid, pausedSignal.reason.reason], [true, false, "suspended"]);
  assert.deepEqual([fenced.suspended, fenced.valid, Math.round(fenced.remainingMs)], [true, true, ttlMs]);
  await assert.rejects(paused.resumed({ signal: AbortSignal.timeout(1) }), { name: "TimeoutError" });
  await sleep(250);
  await s.advance(0, 0);
  s.respond.KeepAlive = () => ({ ...renewed("a"), changed_tags: [{ tag: "b", next_tag: "n", affected: [99] }] });
  s.time += stepMs;
  await Promise.all([paused.resumed(), fenced.resumed()]);
  assert.deepEqual([pausedSignal.aborted, paused.signal.aborted, fenced.signal === fencedSignal], [true, false, true]);
  await eventually(() => s.log.includes("locks resumed: 2"));
  assert.deepEqual(s.log.filter((line) => line.startsWith("lock")), ["locks suspended: 2", "locks resumed: 2"]);
  assert.deepEqual(events, ["suspend", "suspend", "resume", "resume"]);
  assert.ok(s.sent("KeepAlive").every(({ holds }) => !holds));
});

for (const [title, sentAt, answeredAt] of [
  ["to a renewal from before the deadline", 8000, ttlMs],
  ["with little lease", ttlMs, 15_000],
] as const) {
  scriptedTest(`a response ${title} gives its tag, but does not resume`, async (s) => {
    const grant = await s.lockBeforeOutage("a");
    const answerTime = s.time + answeredAt;
    s.respond.KeepAlive = () => {
      s.respond.KeepAlive = () => rejection(503, "UNAVAILABLE");
      s.time = answerTime;
      return { ...renewed(), changed_tags: [{ tag: "a", next_tag: "n", affected: [] }] };
    };
    await s.advanceToRenewal(sentAt);
    await eventually(() => {
      s.time += 20;
      assert.ok(grant.suspended);
      return s.sent("KeepAlive").some(({ tags }) => "n" in tags);
    });
  });
}

for (const next_tag of ["n", ""]) {
  scriptedTest(`a suspended hold that a change to "${next_tag}" affects is released, and never named`, async (s) => {
    const grant = await s.lockBeforeOutage("a");
    s.respond.KeepAlive = () => {
      s.time += ttlMs; // the client must read the clock before it decides
      return { ...renewed(), changed_tags: [{ tag: "a", next_tag, affected: next_tag ? [1] : [] }] };
    };
    s.time += intervalMs;
    await eventually(() => s.sent("Release").length);
    await assert.rejects(grant.resumed(), { reason: "unconfirmed" });
    assert.ok(s.sent("KeepAlive").every(({ holds }) => !holds));
  });
}

scriptedTest("a hold that awaits naming at its deadline is lost", async (s) => {
  const grant = await s.lockBeforeOutage("a");
  const changed_tags = [{ tag: "a", next_tag: "", affected: [] }];
  s.respond.KeepAlive = ({ holds }) => ({ ...renewed(), changed_tags, holds: holds && [{ state: "unknown" }] });
  await s.advance(intervalMs, 2);
  s.time += ttlMs;
  assert.equal(grant.signal.reason.reason, "deadline");
});

scriptedTest("a suspended hold ignores a naming in flight", async (s) => {
  const grant = await s.lockBeforeOutage("a");
  const answers: ((status: object) => void)[] = [];
  s.respond.KeepAlive = ({ tags }) => {
    if (!tags) return new Promise((resolve) => answers.push((status) => resolve({ ...renewed(), holds: [status] })));
    if (answers.length) return rejection(503, "UNAVAILABLE");
    return { ...renewed(), changed_tags: [{ tag: "a", next_tag: "", affected: [] }] };
  };
  await s.advance(intervalMs, 2);
  await s.advance(intervalMs, 1); // a hedge
  answers[0](held("n"));
  await eventually(() => grant.remainingMs > deadlineMs - intervalMs - 1);
  await s.advanceToRenewal(ttlMs);
  answers[1]({ state: "lost", reason: "forced" });
  await sleep(250);
  assert.ok(grant.suspended);
});

scriptedTest("a suspension ends with its time, the maximum hold or a release", async (s) => {
  const timed = await s.lockBeforeOutage("a", { maxSuspendMs: 20_000 });
  const limited = await s.lockBeforeOutage("b", { maxHoldMs: 15_000 });
  const released = await s.lockBeforeOutage("c");
  const fenced = await s.lockBeforeOutage("d", { continueFenced: true });
  s.time += deadlineMs + 0.97 * 20_000 - 1;
  assert.ok(timed.suspended);
  s.time += 2;
  await assert.rejects(timed.resumed(), { reason: "deadline" });
  await assert.rejects(limited.resumed(), { reason: "max_hold" });
  await assert.rejects(async () => {
    await using grant = released;
    grant.check();
  }, { reason: "deadline" });
  await assert.rejects(released.release(), { reason: "deadline" });
  assert.equal(await fenced.release(), false);
  await eventually(() => s.sent("Release").length === 4);
  const invalid: LockOptions[] = [
    { maxSuspendMs: 600_001 },
    { maxSuspendMs: 1, tier: "fast" },
    { continueFenced: true },
    { continueFenced: true, maxSuspendMs: 1, mode: "shared" },
  ];
  for (const options of invalid) await assert.rejects(s.client.lock("e", options), InvalidError);
});
