// Replays the traces of flow control and failover. sdk/testdata/traces/README.md describes their format.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import type { TestContext } from "node:test";
import type { Grant } from "mortise-lock";
import { internal, type Request, simulatedTest, type Simulation } from "./simulation.js";

/** ops/test/conformance copies the traces beside the tests. */
const directory = new URL("traces/", import.meta.url);
const toleranceMs = 5;

type Args = Record<string, string>;

interface Lock {
  cancel: AbortController;
  grant?: Grant;
  /** The deadline at the latest warning. */
  warnedDeadline?: number;
}

const list = (value?: string) => value?.split(",") ?? [];

function summary(gateway: unknown, method: string, name = "", tags: string[], holds: string[]): string {
  return `gateway=${gateway} method=${method} name=${name} tags=${tags.sort()} holds=${holds.sort()}`;
}

class Replay {
  private readonly unmatched = new Map<Request, string>(); // with their summaries
  private readonly labelled = new Map<string, Request>();
  private readonly locks = new Map<string, Lock>();
  private ttlMs = 0;
  private token = 0;

  constructor(
    private readonly s: Simulation,
    t: TestContext,
  ) {
    // A request does not show its gateway's place in the ring, so a spy observes it.
    const rings = t.mock.method(internal("./failover.js").Failover.prototype, "setRing").mock;
    s.serve = (request) => {
      const gateway = (rings.calls[0].arguments[0] as unknown[]).indexOf(request.gateway);
      const { name, tags = {}, holds = [] } = request.body;
      const names = holds.map((hold: { name: string }) => hold.name);
      this.unmatched.set(request, summary(gateway, request.method, name, Object.keys(tags), names));
    };
  }

  async run(time: number, verb: string, subject: string, args: Args): Promise<void> {
    if (verb === "expect") return this.expect(time, subject, args);
    await this.s.runUntil(time);
    assert.equal(this.unmatched.size, 0, `unexpected requests: ${this.describeUnmatched()}`);
    const request = this.labelled.get(subject)!;
    switch (verb) {
      case "start":
        this.ttlMs = Number(args.ttl);
        return this.s.start(Number(args.addresses), { ttlMs: this.ttlMs });
      case "acquire":
        return this.acquire(subject, Number(args.max_suspend ?? 0));
      case "try":
        return void this.s.client.lock(subject, { timeoutMs: 0 }).catch(() => {});
      case "cancel":
        return this.locks.get(subject)!.cancel.abort();
      case "release":
        return void this.locks.get(subject)!.grant!.release().catch(() => {});
      case "check":
        return assert.equal(this.state(this.locks.get(subject)!), args.state);
      case "reply": {
        const [body, window] = [this.reply(request, args), args.window && Number(args.window)];
        return args.more ? request.respondInterim(body, window) : request.respond(body, 200, window);
      }
      case "hint":
        return request.hint(request.body.session_id);
      case "fail": {
        const code = args.status === "429" ? "RESOURCE_EXHAUSTED" : "UNAVAILABLE";
        const error = { code, reason: args.reason, message: "", retry_after_ms: Number(args.retry_after ?? 0) };
        return request.respond({ error: { ...error, shard: args.shard && Number(args.shard) } }, Number(args.status));
      }
      case "break":
        return request.reset();
      default:
        assert.equal(verb, "end");
    }
  }

  private async expect(time: number, label: string, args: Args): Promise<void> {
    const expected = summary(args.gateway, args.method, args.name, list(args.tags), list(args.holds));
    const find = () => [...this.unmatched].find(([, actual]) => actual === expected)?.[0];
    const latest = time + Number(args.within ?? toleranceMs);
    await this.s.runUntil(latest, find);
    const request = find();
    assert.ok(request, `the client has sent only: ${this.describeUnmatched()}`);
    assert.ok(time - toleranceMs <= request.time && request.time <= latest, `the client sent it at ${request.time}`);
    const fields = { first_attempt: false, fail_fast: request.failFast, ...request.body };
    for (const key of ["fail_fast", "first_attempt", "seq", "first_incomplete_seq", "wait_ms"]) {
      if (key in args) assert.equal(`${key}=${fields[key]}`, `${key}=${args[key]}`);
    }
    this.unmatched.delete(request);
    this.labelled.set(label, request);
  }

  private describeUnmatched(): string {
    return [...this.unmatched].map(([{ time }, text]) => `${time} ${text}`).join("; ");
  }

  private acquire(name: string, maxSuspendMs: number): void {
    const lock: Lock = { cancel: new AbortController() };
    const { signal } = lock.cancel;
    const onSuspect = (grant: Grant) => (lock.warnedDeadline = this.deadline(grant));
    this.locks.set(name, lock);
    void this.s.client.lock(name, { maxSuspendMs, onSuspect, signal }).then(
      (grant) => (lock.grant = grant),
      (e) => assert.equal(e, signal.reason),
    );
  }

  private deadline(grant: Grant): number {
    return Math.round(this.s.time + grant.remainingMs);
  }

  private state({ grant, warnedDeadline }: Lock): string {
    if (!grant) return "pending";
    if (grant.suspended) return "suspended";
    if (!grant.valid) return "lost";
    return warnedDeadline === this.deadline(grant) ? "suspect" : "held";
  }

  private reply({ method, body }: Request, args: Args): object {
    const lease_for_ms = Number(args.lease ?? this.ttlMs);
    switch (method) {
      case "OpenSession":
        return { session_id: "s", ttl_ms: this.ttlMs };
      case "Acquire":
        if (args.queued) return { granted: false, queued: true, holder: "rival", tag: args.tag };
        return { granted: true, token: ++this.token, tag: args.tag, lease_for_ms };
      case "KeepAlive":
        return {
          lease_for_ms,
          renewed_tags: list(args.renewed),
          changed_tags: list(args.changed).map((tag) => ({ tag, next_tag: "", affected: [] })),
          holds: body.holds?.map(() => (args.held ? { state: "held", tag: args.held } : { state: "unknown" })),
        };
      default:
        return { released: true };
    }
  }
}

const files = readdirSync(directory).filter((file) => file.endsWith(".trace"));
assert.ok(files.length > 0, `${directory} has no traces`);
for (const file of files) {
  simulatedTest(file, async (s, t) => {
    const replay = new Replay(s, t);
    for (const [i, line] of readFileSync(new URL(file, directory), "utf8").split("\n").entries()) {
      if (!line.trim() || line.startsWith("#")) continue;
      const [time, verb, subject, ...args] = line.trim().split(/\s+/);
      try {
        await replay.run(Number(time), verb, subject, Object.fromEntries(args.map((arg) => arg.split("="))));
      } catch (e) {
        assert.fail(`${file}:${i + 1}: ${line}: ${e}`);
      }
    }
  });
}
