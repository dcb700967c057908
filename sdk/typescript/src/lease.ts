// The schedule of renewals, and the leases of the fast tier.

import type { AcquireRequest, Fields, Responses } from "./api.js";
import { leaseEnd, now } from "./clock.js";
import { DeniedError } from "./errors.js";
import type { Attempt, Gateway } from "./gateways.js";
import type { Hold } from "./hold.js";
import type { Log } from "./options.js";
import { hasReason, type Transport } from "./transport.js";

const { randomBytes } = process.getBuiltinModule("node:crypto");
const { setMaxListeners } = process.getBuiltinModule("node:events");

/** Timers stop during suspend, so a lease reads the clock at least this often. */
const maxSleepMs = 100;

/** The state that the leases of one client share. */
export interface Context {
  transport: Transport;
  /** The leases that are being renewed. */
  leases: Set<Lease>;
  /** The releases of fast locks in flight. Those of strict locks end with their session. */
  releases: Set<Promise<boolean>>;
  log: Log;
}

/** One try at renewing, at one gateway. */
export interface Renewal extends Attempt {
  /** The latest regular renewal had no result when this one started. */
  mayPrefer: boolean;
  /** It seeks another gateway than the preferred one. */
  retry: boolean;
  responded: boolean;
}

/**
 * A set of holds that are renewed together, and the schedule of their renewals (H5).
 *
 * A regular renewal covers all holds, and goes to the preferred gateway. Retries cover what is still unconfirmed, and
 * go round the gateways whichever of them the calls prefer. They never postpone a regular renewal, so a late shard does
 * not affect the others.
 */
export abstract class Lease {
  readonly holds = new Set<Hold>();
  /** Since a renewal last confirmed something: the latest denial, or else the latest error. */
  failure?: unknown;
  unloggedSuspensions = 0;
  unloggedResumptions = 0;
  readonly log: Log;
  /** The client is closed. */
  protected closing = false;
  protected readonly transport: Transport;
  /** The start of the latest regular renewal. */
  protected regularStart = now();
  private readonly intervalMs: number;
  private deadline = Infinity; // the earliest of the holds that were added or extended since regularStart
  private nextCheck = Infinity; // no hold has an earlier warning, deadline or maximum hold
  private retryAt = Infinity;
  private unconfirmedSince = now(); // the start of the oldest regular renewal whose results are still awaited
  private postponed = 0; // steps of retries, which the next one makes up for
  private hasResult = false; // of the latest regular renewal or one of its retries
  private readonly latest = new Map<Gateway, Renewal>(); // since the latest regular renewal
  private cursor?: Gateway; // the next retries go to the gateways after this one
  private warned = false; // the log has reported the current outage
  private readonly controller = new AbortController();
  readonly stopped: AbortSignal = this.controller.signal;
  private timer?: NodeJS.Timeout;

  constructor(
    protected readonly context: Context,
    readonly ttlMs: number,
  ) {
    this.transport = context.transport;
    this.intervalMs = Math.min(ttlMs / 3, 10_000);
    this.log = context.log;
    setMaxListeners(0, this.stopped);
  }

  /** Starts renewing a hold. */
  add(hold: Hold): void {
    this.holds.add(hold);
    this.deadline = Math.min(this.deadline, hold.deadline);
    this.nextCheck = Math.min(this.nextCheck, hold.nextCheck);
    this.tick();
  }

  /** Ends the holds whose time has run out, and warns about those with less than half a TTL. */
  private checkHolds(): void {
    const time = now();
    let late = false;
    let nextCheck = Infinity;
    for (const hold of this.holds) {
      if (!hold.update(time)) continue;
      hold.reportIfAbandoned();
      if (hold.warn(time)) late = true;
      nextCheck = Math.min(nextCheck, hold.nextCheck);
    }
    this.nextCheck = nextCheck;
    if (late && !this.warned) this.log("warn", `renewals are late: ${this.failure ?? "no response"}`);
    this.warned = late;
    if (this.unloggedSuspensions) this.log("warn", `locks suspended: ${this.unloggedSuspensions}`);
    if (this.unloggedResumptions) this.log("info", `locks resumed: ${this.unloggedResumptions}`);
    this.unloggedSuspensions = this.unloggedResumptions = 0;
  }

  /** Does what is due, and schedules the next such time, also after a fault of the runtime. It never throws. */
  tick(): void {
    let delay = maxSleepMs;
    try {
      delay = Math.min(this.step(), delay);
    } catch (e) {
      this.log("warn", `internal error: ${e}`);
    }
    clearTimeout(this.timer);
    if (this.stopped.aborted) return;
    this.context.leases.add(this);
    this.timer = setTimeout(() => this.tick(), Math.max(delay, 1));
    if (this.holds.size === 0 || this.closing) this.timer.unref(); // only a valid lock keeps the process alive
  }

  /** Ends expired holds, starts a renewal if one is due, and returns the time until the next such event (H3). */
  private step(): number {
    if (this.nextCheck <= now()) this.checkHolds();
    if (this.stopped.aborted) return Infinity;
    const early = Math.max(this.deadline - 0.6 * this.ttlMs, this.regularStart + this.intervalMs / 3);
    const regularAt = Math.min(this.regularStart + this.intervalMs, early);
    const due = Math.min(regularAt, this.unconfirmed ? this.retryAt : Infinity);
    const time = now();
    if (due <= time) this.startRenewals(time, regularAt <= time);
    return Math.min(due, this.nextCheck) - time;
  }

  /** Retries what is unconfirmed, and then starts a regular renewal if one is due. Earlier calls stay in flight. */
  private startRenewals(time: number, regular: boolean): void {
    const stepMs = this.intervalMs / 3;
    this.retryAt = time + stepMs;
    const lateAt = this.unconfirmedSince + stepMs + this.transport.commonLatencyMs;
    const { gateways } = this.transport;
    const preferred = gateways.choose() as Gateway; // the lease began with a response, and addresses are kept
    let alternatives: Gateway[] = [];
    let late = false;
    if (!this.unconfirmed) {
      [this.unconfirmedSince, this.postponed, this.cursor] = [time, 0, preferred];
    } else if (time < lateAt && this.awaits(preferred) && !this.anyAffected()) {
      // A retry would only add to the load that is the likely cause.
      this.retryAt = Math.min(this.retryAt, lateAt);
      if (lateAt - time > stepMs / 2) this.postponed++;
    } else {
      for (const renewal of this.latest.values()) gateways.reportLate(renewal);
      alternatives = gateways.alternatives(this.cursor, 1 + this.postponed);
      [late, this.postponed, this.cursor] = [true, 0, alternatives.at(-1) ?? preferred];
    }
    if (regular) this.latest.clear();
    for (const gateway of alternatives) this.startRenewal(gateway, time, true);
    if (regular) {
      this.regularStart = time;
      this.deadline = Infinity;
      this.hasResult = false;
      this.prepareRegular();
    }
    // An only gateway may be a load balancer, where another connection reaches another gateway.
    if (late && alternatives.length === 0) this.startRenewal(preferred, time, true);
    else if (!this.awaits(preferred)) this.startRenewal(preferred, time, false);
  }

  private awaits(gateway: Gateway): boolean {
    return this.latest.get(gateway)?.responded === false;
  }

  private startRenewal(gateway: Gateway, sent: number, retry: boolean): void {
    if (!this.unconfirmed) return;
    const renewal = { gateway, sent, mayPrefer: !this.hasResult, retry, responded: false };
    this.latest.set(gateway, renewal);
    this.renew(renewal);
  }

  /** Sends one call of a renewal, and passes its response to `apply`. */
  protected async send<M extends "KeepAlive" | "Extend">(
    renewal: Renewal,
    method: M,
    body: Fields,
    apply: (response: Responses[M]) => void,
  ): Promise<void> {
    try {
      apply(await this.transport.send(renewal, method, body, Math.min(this.ttlMs, 30_000), this.stopped));
    } catch (e) {
      this.fail(e);
    }
    renewal.responded = true;
    this.nextCheck = -Infinity;
    this.tick();
  }

  /** Extends a hold, unless it has ended by `time`. One that awaits a newer renewal needs no early one. */
  protected extend(hold: Hold, deadline: number, sent: number, time: number): void {
    hold.extend(deadline, sent, time);
    if (!this.holds.has(hold) || (sent < this.regularStart && this.isUnconfirmed(hold))) return;
    this.deadline = Math.min(this.deadline, hold.deadline);
  }

  /** Records that a response has results. If it has all, only the latest regular renewal can still be late. */
  protected observe({ sent, retry }: Renewal, complete: boolean): void {
    this.transport.observeRenewal(sent, retry);
    if (complete) this.unconfirmedSince = this.regularStart;
  }

  /** Records that a renewal was the first to confirm something. The gateway of the first result becomes preferred. */
  protected progress({ gateway, mayPrefer }: Renewal): void {
    this.failure = undefined;
    if (!mayPrefer || this.hasResult) return;
    this.hasResult = true;
    this.transport.gateways.prefer(gateway);
  }

  /** Records why a renewal has left something unconfirmed. */
  protected fail(e: unknown): void {
    if (!this.unconfirmed) return;
    if (e instanceof DeniedError || !(this.failure instanceof DeniedError)) this.failure = e; // H14
  }

  /** Stops renewing, and loses the remaining holds. */
  stop(reason: string): void {
    this.controller.abort();
    this.context.leases.delete(this);
    clearTimeout(this.timer);
    for (const hold of this.holds) hold.lose(reason);
  }

  /** Returns the request with the identity of a new acquire. */
  abstract admit(request: AcquireRequest): AcquireRequest;

  /** Returns the body of one attempt to acquire, release or cancel. */
  sign(fields: Fields): Fields {
    return fields;
  }

  /** Records a response to an acquire. */
  answered(_request: AcquireRequest, _tag?: string): void {}

  /** Records that the service has no hold or wait for an acquire. */
  forget(_request: AcquireRequest): void {}

  /** Reports whether a hold lacks a current tag (H6). */
  mustName(_hold: Hold): boolean {
    return false;
  }

  /** Reports whether any hold must be named (H6). */
  protected anyAffected(): boolean {
    return false;
  }

  /** Reports whether the latest regular renewal covers a hold, and still lacks its result. */
  protected isUnconfirmed(_hold: Hold): boolean {
    return this.unconfirmed;
  }

  /** Whether the latest regular renewal still lacks a result. */
  protected abstract get unconfirmed(): boolean;

  /** Marks everything that needs a renewal as unconfirmed. */
  protected abstract prepareRegular(): void;

  /** Sends the calls for what is unconfirmed. */
  protected abstract renew(renewal: Renewal): void;

  /** Implements Grant.release for a hold that has just ended. */
  abstract release(hold: Hold): Promise<boolean>;

  /** Ends an acquire after a delay (H9). `token` is set if the application has seen the grant. It never rejects. */
  abstract discard(request: AcquireRequest, token?: number, delayMs?: number): Promise<void>;

  /** Ends all grants, and frees the locks that no running work may use. It never rejects: the locks expire instead. */
  close(): Promise<void> {
    this.closing = true;
    for (const hold of this.holds) hold.close();
    return this.freeUnused();
  }

  protected abstract freeUnused(): Promise<void>;
}

/** The lease of one acquire in the fast tier. Its cleanup is best effort, because nothing else renews the hold. */
export class FastLease extends Lease {
  protected unconfirmed = false;

  admit(request: AcquireRequest): AcquireRequest {
    return { ...request, request_id: randomBytes(16).toString("hex") };
  }

  protected prepareRegular(): void {
    this.unconfirmed = true;
  }

  protected renew(renewal: Renewal): void {
    const [hold] = this.holds;
    if (!hold) return;
    void this.send(renewal, "Extend", { name: hold.name, token: hold.token, ttl_ms: this.ttlMs }, (response) => {
      this.observe(renewal, true);
      this.extend(hold, leaseEnd(renewal.sent, response.lease_for_ms), renewal.sent, now());
      if (this.unconfirmed && renewal.sent >= this.regularStart) {
        this.unconfirmed = false;
        this.progress(renewal);
      }
    });
  }

  protected override fail(e: unknown): void {
    if (hasReason(e, "TOKEN_NOT_CURRENT", "STRICT_ONLY")) this.stop("expired");
    else super.fail(e);
  }

  private end(name: string, token: number, until?: number): Promise<boolean> {
    this.stop("closed"); // H10
    const release = this.transport.call("Release", () => ({ name, token, tier: "fast" }), { until }).then(
      () => true,
      () => false,
    );
    this.context.releases.add(release);
    return release.finally(() => this.context.releases.delete(release));
  }

  release(hold: Hold): Promise<boolean> {
    return this.end(hold.name, hold.token, this.transport.soon(hold.deadline));
  }

  async discard(request: AcquireRequest, token?: number): Promise<void> {
    if (!token) {
      const [response] = await this.transport.call("Acquire", () => request).catch(() => []);
      if (!response?.granted) return;
      token = response.token;
    }
    await this.end(request.name, token);
  }

  protected async freeUnused(): Promise<void> {
    for (const hold of this.holds) if (!hold.scoped) await this.release(hold);
  }
}
