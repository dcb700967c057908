// Renewal of leases, and cleanup of the acquires that have ended.

import { setMaxListeners } from "node:events";
import type { AcquireRequest, Fields } from "./api.js";
import { leaseEnd, now } from "./clock.js";
import { InvalidError, LostError, UnavailableError } from "./errors.js";
import type { Grant } from "./grant.js";
import { hasReason, sleep, type Transport } from "./transport.js";

/** The limit per session, so that one KeepAlive can name all its holds (H5). */
const maxRequests = 50;
/** Timers stop during suspend, so a lease reads the clock at least this often. */
const maxSleepMs = 100;

/** The state that the leases of one client share. */
export interface Context {
  transport: Transport;
  /** The leases that are being renewed. */
  leases: Set<Lease>;
}

/** A set of grants that one call renews. */
export abstract class Lease {
  readonly grants = new Set<Grant>();
  /** The error of the latest renewal attempt. */
  failure?: unknown;
  protected readonly transport: Transport;
  protected attempted = now(); // start of the latest renewal
  private confirmed = true; // that renewal has succeeded for all grants
  private gateway: number;
  private readonly controller = new AbortController();
  readonly stopped: AbortSignal = this.controller.signal;
  private timer?: NodeJS.Timeout;

  constructor(
    private readonly context: Context,
    readonly ttlMs: number,
  ) {
    this.transport = context.transport;
    this.gateway = context.transport.preferred;
    setMaxListeners(0, this.stopped);
  }

  /** Ends expired grants, starts a renewal if one is due, and schedules the next such event (H3). */
  tick(): void {
    const deadline = Math.min(...[...this.grants].filter((g) => g.valid).map((g) => g.deadline));
    if (this.stopped.aborted) return;
    this.context.leases.add(this);
    const interval = Math.min(this.ttlMs / 3, 10_000);
    const regular = Math.min(this.attempted + interval, deadline - 0.6 * this.ttlMs);
    const due = Math.max(this.confirmed ? regular : 0, this.attempted + interval / 3);
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.tick(), Math.max(Math.min(Math.min(due, deadline) - now(), maxSleepMs), 1));
    if (this.grants.size === 0) this.timer.unref(); // only a held lock keeps the process alive
    if (due <= now()) void this.runRenewal();
  }

  private async runRenewal(): Promise<void> {
    if (!this.confirmed) this.gateway++; // H5: earlier renewals stay in flight
    const started = (this.attempted = now());
    this.confirmed = false;
    try {
      await this.renew(this.gateway, [...this.grants], Math.min(this.ttlMs, 30_000));
      this.failure = undefined;
      this.confirmed ||= started === this.attempted;
    } catch (e) {
      this.failure = e;
    }
  }

  /** Stops renewing, and loses the remaining grants. */
  stop(reason: string): void {
    this.controller.abort();
    this.context.leases.delete(this);
    clearTimeout(this.timer);
    for (const grant of this.grants) grant.lose(reason);
  }

  /** Returns a request body with the fields that identify the lease. */
  sign(fields: Fields): Fields {
    return fields;
  }

  /** Records that the service has no hold or wait for an acquire. */
  forget(_request: AcquireRequest): void {}

  /** Sends one renewal. It rejects if it leaves the state of a grant unknown. */
  protected abstract renew(gateway: number, grants: Grant[], timeoutMs: number): Promise<void>;

  /** Implements Grant.release for a grant that has just ended. */
  abstract release(grant: Grant): Promise<boolean>;

  /** Ends an acquire after a delay (H8). `token` is set if the application has seen the grant. It never rejects. */
  abstract discard(request: AcquireRequest, token?: number, delayMs?: number): Promise<void>;

  /** Stops the lease and frees its locks. It never rejects: the locks expire instead. */
  abstract close(): Promise<void>;
}

/** A unary session. It closes itself after one TTL without use. */
export class Session extends Lease {
  /** The session takes no new acquires (H10). */
  retired = false;
  private readonly requests = new Map<string, boolean>(); // by request ID; false if only its cleanup remains
  private used = now();

  constructor(
    context: Context,
    ttlMs: number,
    private id: string,
    opened: number,
  ) {
    super(context, ttlMs);
    this.attempted = opened;
  }

  /** Adds an acquire if the session can take it. */
  admit(request: AcquireRequest): boolean {
    if (this.retired || this.requests.size >= maxRequests) return false;
    this.requests.set(request.request_id, true);
    this.used = now();
    return true;
  }

  override sign(fields: Fields): Fields {
    return { ...fields, session_id: this.id };
  }

  override forget(request: AcquireRequest): void {
    this.requests.delete(request.request_id);
  }

  protected async renew(gateway: number, grants: Grant[], timeoutMs: number): Promise<void> {
    if ([...this.requests.values()].includes(true)) this.used = now();
    else if (this.retired || now() - this.used > this.ttlMs) return this.close();
    const body = this.sign({ holds: grants.map(({ name, token }) => ({ name, token })) });
    try {
      const [response, sent] = await this.transport.attempt(gateway, "KeepAlive", body, timeoutMs, this.stopped);
      this.id = response.session_id ?? this.id;
      response.holds?.forEach(({ state }, i) => {
        const grant = grants[i];
        if (state === "held") grant.extend(leaseEnd(sent, response.lease_for_ms)); // H5
        if (state === "lost") {
          grant.lose(response.lost.find((l) => l.name === grant.name && l.token === grant.token)?.reason ?? "expired");
        }
      });
      if (response.holds?.some(({ state }) => state === "unknown")) {
        throw new UnavailableError("the gateway did not reach the shards of all locks");
      }
    } catch (e) {
      if (!hasReason(e, "SESSION_ENDED", "SESSION_INVALID", "SESSION_FOREIGN")) throw e;
      this.stop("expired");
    }
  }

  private async end({ name, request_id }: AcquireRequest, token: number | undefined, until: number): Promise<void> {
    const body = () => this.sign({ name, request_id, token });
    await this.transport.call(token ? "Release" : "Cancel", body, { until, signal: this.stopped });
  }

  async release(grant: Grant): Promise<boolean> {
    try {
      await this.end(grant.request, grant.token, this.transport.soon(grant.deadline));
      this.forget(grant.request);
      return true;
    } catch (e) {
      void this.discard(grant.request, grant.token);
      if (hasReason(e, "TOKEN_NOT_CURRENT", "SESSION_ENDED") && now() < grant.deadline && !this.stopped.aborted) {
        throw new LostError(grant.name, "forced"); // only another party can end a hold within its lease
      }
      return false;
    }
  }

  async discard(request: AcquireRequest, token?: number, delayMs = 0): Promise<void> {
    if (delayMs > 0) await sleep(delayMs, this.stopped);
    this.requests.set(request.request_id, false);
    while (!this.stopped.aborted) {
      try {
        await this.end(request, token, now() + this.ttlMs);
        break;
      } catch (e) {
        this.retired ||= hasReason(e, "SESSION_ENDED");
        if (e instanceof InvalidError || hasReason(e, "SESSION_ENDED", "TOKEN_NOT_CURRENT", "ACCESS_DENIED")) break;
      }
      await sleep(this.ttlMs / 10, this.stopped);
    }
    this.forget(request);
  }

  async close(): Promise<void> {
    this.stop("closed"); // H9
    await this.transport.call("CloseSession", () => this.sign({})).catch(() => {});
  }
}

/** The lease of one acquire in the fast tier. Its cleanup is best effort, because nothing else renews the hold. */
export class FastLease extends Lease {
  protected async renew(gateway: number, [grant]: Grant[], timeoutMs: number): Promise<void> {
    if (!grant) return;
    const body = { name: grant.name, token: grant.token, ttl_ms: this.ttlMs };
    try {
      const [response, sent] = await this.transport.attempt(gateway, "Extend", body, timeoutMs, this.stopped);
      grant.extend(leaseEnd(sent, response.lease_for_ms));
    } catch (e) {
      if (!hasReason(e, "TOKEN_NOT_CURRENT", "STRICT_ONLY")) throw e;
      grant.lose("expired");
    }
  }

  private end(name: string, token: number, until?: number): Promise<boolean> {
    this.stop("closed"); // H9
    return this.transport.call("Release", () => ({ name, token, tier: "fast" }), { until }).then(
      () => true,
      () => false,
    );
  }

  release(grant: Grant): Promise<boolean> {
    return this.end(grant.name, grant.token, this.transport.soon(grant.deadline));
  }

  async discard(request: AcquireRequest, token?: number): Promise<void> {
    if (!token) {
      const [response] = await this.transport.call("Acquire", () => request).catch(() => []);
      if (!response?.granted) return;
      token = response.token;
    }
    await this.end(request.name, token);
  }

  async close(): Promise<void> {
    for (const grant of this.grants) await this.release(grant);
  }
}
