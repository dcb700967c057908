// The contract driver. ops/test/conformance/contract_protocol_linux_test.go defines its protocol.

import { EventEmitter, on, once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, fencedTransaction, HeldError } from "mortise-lock";
import type { Grant, Grants, Hook, LockOptions, Reservation } from "mortise-lock";
import type pg from "pg";

interface Request {
  id: number;
  op: string;
  on: number;
  in?: number;
  endpoint: string;
  ttl_ms?: number;
  request_timeout_ms?: number;
  ca_file?: string;
  token?: string;
  hook?: string;
  hook_at?: string;
  hanging_token?: boolean;
  allow_plaintext_token?: boolean;
  name: string;
  names?: string[];
  count?: number;
  partitions?: number;
  failing?: number[];
  mode?: "shared" | "counted";
  permits?: number;
  limit?: number;
  try?: boolean;
  timeout_ms?: number;
  fast_ttl_ms?: number;
  lock_delay_ms?: number;
  handle?: string;
  duration_ms?: number;
  min_hold_ms?: number;
  max_hold_ms?: number;
  max_suspend_ms?: number;
  cancellable?: boolean;
  close?: boolean;
}

const outcomes: Record<string, string> = {
  HeldError: "held",
  UnavailableError: "unavailable",
  LostError: "lost",
  ReservationEndedError: "ended",
  InvalidError: "invalid",
  DeniedError: "denied",
  QuotaError: "quota",
  AbortError: "cancelled",
};
const calls = new Map<number, Call>();

/** See ops/test/conformance/contract_hooks_linux_test.go. */
function printingHook({ hook, hook_at }: Request): Hook {
  return ({ name, mode, tier, wait }) => {
    const print = (event: string, ...args: unknown[]) => {
      console.error(["hook", name, event, ...args].join(" "));
      if (event !== hook_at) return;
      if (hook === "throws") throw new Error("a faulty hook");
      return new Promise(() => {});
    };
    print("start", mode, tier, wait);
    return {
      queued: () => print("queued"),
      acquired(token, ms, error) {
        const failure = error instanceof HeldError ? "busy" : "failed";
        return print("acquired", error ? failure : "granted", token, Math.floor(ms));
      },
      suspect: () => print("suspect"),
      suspended: () => print("suspended"),
      resumed: (ms) => print("resumed", Math.floor(ms)),
      ended: (ms, reason) => print("ended", reason, Math.floor(ms)),
    };
  };
}

/** A request, with the client or grant that it has produced. */
class Call {
  readonly inbox = new EventEmitter(); // the requests for its body
  readonly cancel = new AbortController();
  readonly result = { outcome: "ok", message: "", token: 0, tokens: [] as number[], late_items: 0, count: 0 };
  client!: Client;
  grant?: Grant;
  grants?: Grants;
  db?: pg.Client;
  states?: ReturnType<Client["watch"]>;

  constructor(readonly request: Request) {}

  emit(fields: object) {
    console.log(JSON.stringify({ id: this.request.id, ...fields }));
  }

  /** `stop` is the signal of the body that makes the call. */
  async serve(stop?: AbortSignal) {
    try {
      await this.run(calls.get(this.request.on)!, stop);
    } catch (e) {
      const { name, message } = e as Error;
      this.result.outcome = outcomes[name] ?? (message === "the client is closed" ? "closed" : "other");
      this.result.message = message;
      if (e instanceof HeldError) this.report(e.reservation);
    }
    this.emit(this.result);
  }

  report(r?: Reservation) {
    Object.assign(this.result, { reservation: r && { ...r, remaining_ms: r.remainingMs } });
  }

  async run(target: Call, stop?: AbortSignal): Promise<unknown> {
    const { op, name, names = [], count, partitions = 0, handle, duration_ms = 0 } = this.request;
    switch (op) {
      case "open":
        return this.open();
      case "connect":
        return target.client.connect({ timeoutMs: this.request.timeout_ms });
      case "lock":
        this.grant = await target.client[handle ? "claim" : "lock"](handle ?? name, this.options());
        this.result.token = this.grant.token;
        return;
      case "lock_all":
        this.grants = await target.client.lockAll(names, this.options());
        this.result.tokens = names.map((name) => this.grants!.get(name)!.token);
        return;
      case "lock_any":
        if (count) {
          this.grants = await target.client.lockSome(names, count, this.options());
          return Object.assign(this.result, { names: Array.from(this.grants, (grant) => grant.name) });
        }
        this.grant = await target.client.lockAny(names, this.options());
        return Object.assign(this.result, { name: this.grant.name, token: this.grant.token });
      case "share":
        return target.client.share(name, partitions, this.work, { ...this.options(), signal: this.cancel.signal });
      case "scope":
        return target.client[handle ? "withClaim" : "withLock"](handle ?? name, this.body, this.options());
      case "reserve": {
        const { timeoutMs, signal } = this.options();
        const reserved = await target.client.reserve(name, duration_ms, { timeoutMs, signal });
        return Object.assign(this.result, { handle: reserved });
      }
      case "unreserve": {
        const { timeoutMs, signal } = this.options();
        return Object.assign(this.result, { running: await target.client.unreserve(handle!, { timeoutMs, signal }) });
      }
      case "show":
        return this.report((await target.client.describe(name)).reservation);
      case "list":
        for await (const lock of target.client.list(name)) return this.report(lock.reservation);
        return;
      case "count":
        for await (const _ of target.client.list(name)) this.result.count++;
        return;
      case "fence":
        return target.fence(this.request.endpoint);
      case "extend":
        return target.grant!.extendReservation(duration_ms);
      case "end":
        return target.grant!.endReservation();
      case "set_min_hold":
        return Object.assign(this.result, { running: await target.grant!.setMinHold(duration_ms) });
      case "campaign":
        return target.client.campaign(name, this.body, this.options());
      case "generator":
        for await (const valid of this.items(target.client)) this.result.late_items += Number(!valid);
        return;
      case "describe":
        return target.client.describe(name, { tier: "fast" });
      case "watch":
        return (this.states = target.client.watch(name)).next();
      case "next":
        return this.report((await target.states!.next()).value.reservation);
      case "close":
        return target.client.close();
      case "check":
        return (target.grants ?? target.grant!).check();
      case "release":
        return (target.grants ?? target.grant!).release();
      case "state": {
        const { valid, suspended, remainingMs } = target.grant!;
        return Object.assign(this.result, { valid, suspended, time_left: remainingMs > 0 });
      }
      case "enter": {
        await using grant = target.grant!;
        return await this.body(grant, grant.signal);
      }
      case "await_stop":
        stop ??= target.grant!.signal;
        return stop.aborted || once(stop, "abort");
      case "await_resume":
        return target.grant!.resumed();
      case "forget":
        target.grant = undefined;
        return gc!();
      case "cancel":
        return target.cancel.abort();
      default:
        throw new Error(`${op} is not supported`);
    }
  }

  open() {
    const r = this.request;
    this.client = new Client({
      endpoints: r.endpoint.split(","),
      ttlMs: r.ttl_ms,
      requestTimeoutMs: r.request_timeout_ms,
      caFile: r.ca_file,
      token: r.hanging_token ? () => sleep(60_000, "late") : r.token,
      hook: r.hook ? printingHook(r) : undefined,
      allowPlaintextToken: r.allow_plaintext_token,
    });
  }

  async fence(url: string) {
    if (!this.db) {
      this.db = new (await import("pg")).default.Client(url);
      this.db.on("error", () => {}); // the test closes the link after its pass
      await this.db.connect();
    }
    await fencedTransaction(this.db, this.grant!, () => this.db!.query("UPDATE counter SET n = n + 1"));
  }

  options(): LockOptions {
    const r = this.request;
    return {
      timeoutMs: r.try ? 0 : r.timeout_ms,
      mode: r.mode,
      permits: r.permits,
      limit: r.limit,
      tier: r.fast_ttl_ms ? "fast" : "strict",
      ttlMs: r.fast_ttl_ms,
      lockDelayMs: r.lock_delay_ms,
      minHoldMs: r.min_hold_ms,
      maxHoldMs: r.max_hold_ms,
      maxSuspendMs: r.max_suspend_ms,
      signal: r.cancellable ? this.cancel.signal : undefined,
    };
  }

  readonly body = async (grant: Grant, stop: AbortSignal) => {
    this.grant = grant;
    this.emit({ entered: true, token: grant.token });
    for await (const [inner] of on(this.inbox, "call")) {
      if (inner.request.op === "leave") return;
      await inner.serve(stop);
    }
  };

  readonly work = async (partition: number, grant: Grant, stop: AbortSignal) => {
    const report = (fields: object) => this.emit({ work: { partition, token: grant.token, ...fields } });
    if (this.request.failing?.includes(partition)) {
      report({ failed: true });
      throw new Error("a failing partition");
    }
    report({ running: true });
    if (!stop.aborted) await once(stop, "abort");
    await sleep(this.request.duration_ms ?? 0);
    const { client } = calls.get(this.request.on)!;
    const info = await client.describe(grant.name).catch(() => undefined); // the client may be closed
    report({ valid: grant.valid && info?.holders[0]?.token === grant.token });
  };

  async *items(client: Client) {
    await using grant = await client.lock(this.request.name, this.options());
    this.emit({ entered: true, token: grant.token });
    while (await sleep(100, true, { signal: grant.signal }).catch(() => false)) yield grant.valid;
  }
}

let cancelWait = async () => {};
for await (const line of createInterface({ input: process.stdin })) {
  const request: Request = JSON.parse(line);
  if (request.op === "exit") {
    await cancelWait();
    if (request.close) await calls.get(request.on)!.client.close();
    break;
  }
  const call = new Call(request);
  calls.set(request.id, call);
  if (request.in) {
    calls.get(request.in)!.inbox.emit("call", call);
    continue;
  }
  const returned = call.serve();
  if (request.cancellable) {
    cancelWait = () => {
      call.cancel.abort();
      return returned;
    };
  }
}
process.stdin.destroy();
