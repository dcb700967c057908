// Renewal of leases, and cleanup of the acquires that have ended.

import { setMaxListeners } from "node:events";
import type { AcquireRef, AcquireRequest, Fields } from "./api.js";
import { leaseEnd, now } from "./clock.js";
import { DeniedError, InvalidError, LostError, UnavailableError } from "./errors.js";
import type { Attempt } from "./gateways.js";
import type { Grant } from "./grant.js";
import type { Log } from "./options.js";
import { hasReason, sleep, type Transport } from "./transport.js";

/** The limit per session, so that one KeepAlive can name all its holds (H5). */
const maxNamedBytes = 1_000_000;
/** Timers stop during suspend, so a lease reads the clock at least this often. */
const maxSleepMs = 100;

/** The reasons with which a gateway rejects a session for ever. */
export const sessionOver = ["SESSION_ENDED", "SESSION_INVALID", "SESSION_FOREIGN"];

/** The state that the leases of one client share. */
export interface Context {
  transport: Transport;
  /** The leases that are being renewed. */
  leases: Set<Lease>;
  /** The releases of fast locks in flight. Those of strict locks end with their session. */
  releases: Set<Promise<boolean>>;
  log: Log;
}

/** A set of grants that one call renews. */
export abstract class Lease {
  readonly grants = new Set<Grant>();
  /** Since the last renewal: the latest denial, or else the latest error. */
  failure?: unknown;
  readonly log: Log;
  protected readonly transport: Transport;
  protected readonly intervalMs: number;
  private deadline = Infinity; // no grant has an earlier one
  private nextCheck = Infinity; // nor an earlier warning or maximum hold
  protected attempted = now(); // start of the latest renewal
  private confirmed = true; // that renewal has succeeded for all grants
  private warned = false; // the log has reported the current outage
  private latest?: Attempt; // its first request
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

  /** Starts renewing a grant. */
  add(grant: Grant): void {
    this.grants.add(grant);
    this.deadline = Math.min(this.deadline, grant.deadline);
    this.nextCheck = Math.min(this.nextCheck, grant.nextCheck);
    this.tick();
  }

  /** Ends the grants whose time has run out, and warns about those with less than half a TTL. */
  private checkGrants(): void {
    const time = now();
    let late = false;
    this.deadline = this.nextCheck = Infinity;
    for (const grant of this.grants) {
      if (grant.remainingAt(time) === 0) continue;
      if (grant.warn(time)) late = true;
      this.deadline = Math.min(this.deadline, grant.deadline);
      this.nextCheck = Math.min(this.nextCheck, grant.nextCheck);
    }
    if (late && !this.warned) this.log("warn", `renewals are late: ${this.failure ?? "no response"}`);
    this.warned = late;
  }

  /** Ends expired grants, starts a renewal if one is due, and schedules the next such event (H3). */
  tick(): void {
    if (this.nextCheck <= now()) this.checkGrants();
    if (this.stopped.aborted) return;
    this.context.leases.add(this);
    const regular = Math.min(this.attempted + this.intervalMs, this.deadline - 0.6 * this.ttlMs);
    const due = Math.max(this.confirmed ? regular : 0, this.attempted + this.intervalMs / 3);
    clearTimeout(this.timer);
    const time = now();
    this.timer = setTimeout(() => this.tick(), Math.max(Math.min(due - time, this.nextCheck - time, maxSleepMs), 1));
    if (this.grants.size === 0) this.timer.unref(); // only a held lock keeps the process alive
    if (due <= time) void this.runRenewal();
  }

  private async runRenewal(): Promise<void> {
    const retry = !this.confirmed; // H5: earlier renewals stay in flight
    const started = (this.attempted = now());
    this.confirmed = false;
    try {
      const gateway = this.transport.gateways.choose(retry ? this.latest : undefined);
      if (gateway instanceof UnavailableError) throw gateway;
      await this.renew((this.latest = { gateway, sent: started }), Math.min(this.ttlMs, 30_000), retry);
      this.failure = undefined;
      if (started === this.attempted) {
        this.confirmed = true;
        if (retry) this.transport.gateways.prefer(gateway);
      }
    } catch (e) {
      if (e instanceof DeniedError || !(this.failure instanceof DeniedError)) this.failure = e; // H14
    }
    this.checkGrants();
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

  /** Renews at one gateway, and rejects if another should be tried. `retry` is set if one has been. */
  protected abstract renew(attempt: Attempt, timeoutMs: number, retry: boolean): Promise<void>;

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
  private readonly requests = new Map<string, number>(); // by request ID: the bytes that its hold takes in a KeepAlive
  private namedBytes = 0; // their sum
  private readonly discarded = new Set<string>(); // the requests of which only the cleanup remains
  private used = now();
  private rootRenewed = now();

  constructor(
    context: Context,
    ttlMs: number,
    private id: string,
    readonly opened: number,
  ) {
    super(context, ttlMs);
    this.attempted = opened;
  }

  /** Whether the root shard, which every acquire needs, has missed a renewal (H10). */
  get stalled(): boolean {
    return now() - this.rootRenewed > 2 * this.intervalMs;
  }

  /** Adds an acquire if the session can take it. */
  admit(request: AcquireRequest): boolean {
    // The gateway rejects a name that exceeds the limit by itself.
    const size = Math.min(Buffer.byteLength(JSON.stringify(String(request.name))) + 40, maxNamedBytes);
    if (this.retired || this.stalled || this.namedBytes + size > maxNamedBytes) return false;
    this.requests.set(request.request_id, size);
    this.namedBytes += size;
    this.used = now();
    return true;
  }

  override sign(fields: Fields): Fields {
    return { ...fields, session_id: this.id };
  }

  override forget({ request_id }: AcquireRef): void {
    this.namedBytes -= this.requests.get(request_id) ?? 0;
    this.requests.delete(request_id);
    this.discarded.delete(request_id);
  }

  protected async renew(attempt: Attempt, timeoutMs: number, retry: boolean): Promise<void> {
    if (this.requests.size > this.discarded.size) this.used = now();
    else if (this.retired || now() - this.used > this.ttlMs) return this.close();
    try {
      if ((await this.keepAlive(attempt, timeoutMs, retry)) || retry) return;
      await this.keepAlive({ ...attempt, sent: now() }, timeoutMs, true);
    } catch (e) {
      if (!hasReason(e, ...sessionOver)) throw e;
      this.stop("expired");
    }
  }

  /** Sends one KeepAlive (H5), and returns whether the session's holds are exactly the client's grants. */
  private async keepAlive(attempt: Attempt, timeoutMs: number, byName: boolean): Promise<boolean> {
    const grants = [...this.grants];
    const body = byName ? { holds: grants.map(({ name, token }) => ({ name, token })), find_orphans: true } : {};
    const r = await this.transport.send(attempt, "KeepAlive", this.sign(body), timeoutMs, this.stopped);
    this.id = r.session_id ?? this.id;
    const matches = r.checksum === grants.reduce((sum, { digest }) => (sum + digest) % 2 ** 48, 0);
    const states = matches ? grants.map(() => "held") : (r.holds ?? []).map(({ state }) => state);
    const reasons = new Map(r.lost.map(({ name, token, reason }) => [`${token} ${name}`, reason]));
    const time = now();
    states.forEach((state, i) => {
      const grant = grants[i];
      if (state === "held") grant.extend(leaseEnd(attempt.sent, r.lease_for_ms), time);
      if (state === "lost") grant.lose(reasons.get(`${grant.token} ${grant.name}`) ?? "expired");
    });
    for (const orphan of r.orphans ?? []) if (!this.requests.has(orphan.request_id)) void this.discard(orphan); // H8
    if (r.root_unavailable) throw new UnavailableError("the gateway did not reach the session's root shard");
    this.rootRenewed = now();
    if (states.includes("unknown") || !(r.renewed || reasons.size || r.lost_unnamed || states.includes("lost"))) {
      throw new UnavailableError("the gateway did not reach all shards of the session");
    }
    return matches;
  }

  private async end({ name, request_id }: AcquireRef, token: number | undefined, until: number): Promise<void> {
    const body = () => this.sign({ name, request_id, token });
    await this.transport.call(token ? "Release" : "Cancel", body, { until, signals: [this.stopped] });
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

  async discard(request: AcquireRef, token?: number, delayMs = 0): Promise<void> {
    if (delayMs > 0) await sleep(delayMs, this.stopped);
    if (!this.requests.has(request.request_id)) this.requests.set(request.request_id, 0);
    this.discarded.add(request.request_id);
    while (!this.stopped.aborted) {
      try {
        await this.end(request, token, now() + this.ttlMs);
        break;
      } catch (e) {
        this.retired ||= hasReason(e, ...sessionOver);
        if (e instanceof InvalidError || hasReason(e, ...sessionOver, "TOKEN_NOT_CURRENT", "ACCESS_DENIED")) break;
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
  protected async renew(attempt: Attempt, timeoutMs: number): Promise<void> {
    const [grant] = this.grants;
    if (!grant) return;
    const body = { name: grant.name, token: grant.token, ttl_ms: this.ttlMs };
    try {
      const response = await this.transport.send(attempt, "Extend", body, timeoutMs, this.stopped);
      grant.extend(leaseEnd(attempt.sent, response.lease_for_ms), now());
    } catch (e) {
      if (!hasReason(e, "TOKEN_NOT_CURRENT", "STRICT_ONLY")) throw e;
      grant.lose("expired");
    }
  }

  private end(name: string, token: number, until?: number): Promise<boolean> {
    this.stop("closed"); // H9
    const release = this.transport.call("Release", () => ({ name, token, tier: "fast" }), { until }).then(
      () => true,
      () => false,
    );
    this.context.releases.add(release);
    return release.finally(() => this.context.releases.delete(release));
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
