// The session of the strict tier: renewal by tag, and cleanup of the acquires that have ended.

import type { AcquireRequest, Fields, Responses } from "./api.js";
import { leaseEnd, now } from "./clock.js";
import { InvalidError, LostError, UnavailableError } from "./errors.js";
import type { Grant } from "./grant.js";
import { type Context, Lease, type Renewal } from "./lease.js";
import { hasReason, sleep } from "./transport.js";

/** The limits of a list in one request. The bytes leave room for the other fields in the gateway's 1 MiB. */
const maxBatchItems = 16_384;
const maxBatchBytes = 1_000_000;
const maxConcurrentOrphanCancels = 8;

/** The reasons with which a gateway rejects a session for ever. */
export const sessionOver = ["SESSION_ENDED", "SESSION_INVALID", "SESSION_FOREIGN"];

/** The fields that identify an acquire within its session. */
interface AcquireRef {
  name: string;
  seq: number;
}

/** An acquire for which the service may have a hold or wait. */
interface Acquire extends AcquireRef {
  /**
   * Only a "live" acquire is renewed. An "ending" one awaits its release or its lock-delay, and keeps the session open.
   * Of a "discarded" one only the cleanup remains, which closing the session completes too.
   */
  state: "live" | "ending" | "discarded";
  tag?: string;
  grant?: Grant;
}

/** Splits items into lists that fit in one request each. `encoded` returns the value that is sent for an item. */
function batches<T>(items: Iterable<T>, encoded: (item: T) => unknown): T[][] {
  const result: T[][] = [];
  let bytes = Infinity;
  for (const item of items) {
    const size = Buffer.byteLength(JSON.stringify(encoded(item))) + 1;
    if (bytes + size > maxBatchBytes || result[result.length - 1].length === maxBatchItems) {
      result.push([]);
      bytes = 0;
    }
    result[result.length - 1].push(item);
    bytes += size;
  }
  return result;
}

/** A unary session. It closes itself after one TTL without use. */
export class Session extends Lease {
  /** The session takes no new acquires (H8). */
  retired = false;
  private used = now();
  private latestName?: string;

  private readonly acquires = new Map<number, Acquire>(); // by seq
  private nextSeq = 1;
  private readonly incomplete = new Set<number>(); // the seqs that are neither answered nor abandoned
  private firstIncomplete = 1;

  private recentTags = new Set<string>(); // received since the latest regular renewal
  private unconfirmedTags = new Set<string>();
  private readonly affected = new Set<Acquire>(); // the holds that must be renewed by name (H6)
  private checksumBelow = 0;
  private nextChecksumBelow = 0;

  private readonly releases = new Map<string | undefined, Promise<void>>(); // by tag, the last background release
  private readonly orphans = new Set<number>(); // the seqs of those in the queue, or with a Cancel in flight
  private readonly orphanQueue: AcquireRef[] = [];

  constructor(
    context: Context,
    ttlMs: number,
    private id: string,
    readonly opened: number,
  ) {
    super(context, ttlMs);
  }

  /** Reports whether the session takes new acquires, and if so keeps it open for another TTL. */
  use(): boolean {
    if (this.retired || this.stopped.aborted) return false;
    this.used = now();
    return true;
  }

  admit(request: AcquireRequest): AcquireRequest {
    const seq = this.nextSeq++;
    this.acquires.set(seq, { name: request.name, seq, state: "live" });
    this.incomplete.add(seq);
    return { ...request, seq };
  }

  private find(request: AcquireRequest): Acquire {
    return this.acquires.get(request.seq!)!;
  }

  override sign(fields: Fields): Fields {
    return { ...fields, session_id: this.id, first_incomplete_seq: this.firstIncomplete };
  }

  /** Lets the watermark pass an acquire (H8). */
  private complete({ seq }: Acquire): void {
    this.incomplete.delete(seq);
    while (this.firstIncomplete < this.nextSeq && !this.incomplete.has(this.firstIncomplete)) this.firstIncomplete++;
  }

  override answered(request: AcquireRequest, tag?: string): void {
    const acquire = this.find(request);
    this.complete(acquire);
    this.latestName = acquire.name;
    if (!tag) return;
    acquire.tag = tag;
    this.recentTags.add(tag);
  }

  override add(grant: Grant): void {
    this.find(grant.request).grant = grant;
    super.add(grant);
  }

  override forget(request: AcquireRequest): void {
    this.acquires.delete(request.seq!);
  }

  protected get unconfirmed(): boolean {
    return !this.stopped.aborted && this.unconfirmedTags.size + this.affected.size > 0;
  }

  protected prepareRegular(): void {
    const acquires = [...this.acquires.values()];
    if (acquires.some(({ state }) => state !== "discarded")) {
      this.used = now();
    } else if (this.retired || now() - this.used > this.ttlMs) {
      void this.close();
      return;
    }
    this.unconfirmedTags = this.recentTags;
    this.recentTags = new Set();
    for (const { state, tag } of acquires) if (state === "live" && tag) this.unconfirmedTags.add(tag);
    this.checksumBelow = this.nextChecksumBelow;
    this.nextChecksumBelow = this.firstIncomplete;
  }

  protected renew(renewal: Renewal): void {
    const sums = new Map([...this.unconfirmedTags].map((tag) => [tag, 0]));
    for (const { state, tag = "", seq } of this.acquires.values()) {
      if (state === "live" && seq < this.checksumBelow && sums.has(tag)) sums.set(tag, sums.get(tag)! + seq);
    }
    for (const batch of batches(sums, (entry) => entry)) this.renewTags(renewal, Object.fromEntries(batch));
    this.renewByName(renewal, this.affected);
  }

  private keepAlive(renewal: Renewal, fields: Fields, apply: (response: Responses["KeepAlive"]) => void): void {
    void this.send(renewal, "KeepAlive", { ...fields, session_id: this.id }, (response) => {
      this.id = response.session_id ?? this.id;
      apply(response);
    });
  }

  protected override fail(e: unknown): void {
    this.retired ||= hasReason(e, ...sessionOver);
    super.fail(e);
  }

  /** Sends one KeepAlive with tags (H5). */
  private renewTags(renewal: Renewal, tags: Record<string, number>): void {
    // An acquire that ends while the call is in flight can be reported, but is not an orphan.
    const knownSeqs = new Set(this.acquires.keys());
    const firstNewSeq = this.nextSeq;
    const known = (seq: number) => knownSeqs.has(seq) || (firstNewSeq <= seq && seq < this.nextSeq);
    this.keepAlive(renewal, { tags, checksum_below: this.checksumBelow }, (response) => {
      const affected = this.applyTags(renewal, Object.keys(tags), response);
      for (const acquire of affected) this.affected.add(acquire);
      this.renewByName({ ...renewal, sent: now() }, affected);
      this.queueOrphans((response.orphans ?? []).filter(({ seq }) => !known(seq)));
    });
  }

  /**
   * Extends the grants that were renewed, and returns the holds that are newly affected (H6). A result applies to
   * whichever acquires have the tag when it arrives, because a tag states a fact that stays true.
   */
  private applyTags(renewal: Renewal, tags: string[], response: Responses["KeepAlive"]): Acquire[] {
    const results = new Map<string | undefined, { nextTag?: string; seqs?: Set<number> }>();
    for (const tag of response.renewed_tags ?? []) results.set(tag, { nextTag: tag });
    for (const { tag, next_tag, affected } of response.changed_tags ?? []) {
      results.set(tag, { nextTag: next_tag, seqs: new Set(affected) });
    }
    const [deadline, time] = [leaseEnd(renewal.sent, response.lease_for_ms), now()];
    const affected: Acquire[] = [];
    for (const acquire of this.acquires.values()) {
      const result = results.get(acquire.tag);
      if (!result || acquire.state !== "live") continue;
      if (result.nextTag && !result.seqs?.has(acquire.seq)) {
        acquire.tag = result.nextTag;
        if (acquire.grant) this.extend(acquire.grant, deadline, time);
      } else if (acquire.grant && !this.affected.has(acquire)) {
        affected.push(acquire);
      }
    }
    for (const tag of tags.filter((tag) => results.has(tag))) {
      if (renewal.sent >= this.regularStart && this.unconfirmedTags.delete(tag)) this.progress(renewal);
    }
    if (results.size < tags.length) this.fail(new UnavailableError("the gateway did not reach all shards"));
    return affected.filter(({ state }) => state === "live"); // the listener of a loss may have released some
  }

  /** Renews affected holds (H6). Those without a result remain affected. */
  private renewByName(renewal: Renewal, holds: Iterable<Acquire>): void {
    const holdRef = ({ name, grant }: Acquire) => ({ name, token: grant!.token });
    for (const batch of batches(holds, holdRef)) {
      this.keepAlive(renewal, { holds: batch.map(holdRef) }, ({ holds: statuses = [], lease_for_ms }) => {
        const [deadline, time] = [leaseEnd(renewal.sent, lease_for_ms), now()];
        for (const [i, status] of statuses.entries()) {
          const acquire = batch[i];
          if (status.state === "unknown") continue;
          if (this.affected.delete(acquire)) this.progress(renewal);
          if (status.state === "held") {
            acquire.tag = status.tag;
            this.extend(acquire.grant!, deadline, time);
          } else {
            acquire.grant!.lose(status.reason === "unspecified" ? "expired" : status.reason);
          }
        }
        if (batch.some((acquire) => this.affected.has(acquire))) {
          this.fail(new UnavailableError("the gateway did not reach all shards"));
        }
      });
    }
  }

  private queueOrphans(orphans: AcquireRef[]): void {
    for (const orphan of orphans) {
      if (this.orphans.has(orphan.seq)) continue;
      this.orphans.add(orphan.seq);
      this.orphanQueue.push(orphan);
    }
    this.cancelOrphans();
  }

  /** Starts the next cancels (H9). One that fails is not repeated, because the service reports its orphan again. */
  private cancelOrphans(): void {
    while (this.orphans.size - this.orphanQueue.length < maxConcurrentOrphanCancels) {
      const orphan = this.orphanQueue.pop();
      if (!orphan || this.stopped.aborted) return;
      const next = () => {
        this.orphans.delete(orphan.seq);
        this.cancelOrphans();
      };
      this.end(orphan, undefined, this.transport.soon()).then(next, next);
    }
  }

  /** Stops renewing an acquire, and returns it. */
  private withdraw(request: AcquireRequest): Acquire {
    const acquire = this.find(request);
    acquire.state = "ending";
    this.affected.delete(acquire);
    this.complete(acquire);
    return acquire;
  }

  private async end({ name, seq }: AcquireRef, token: number | undefined, until: number): Promise<void> {
    const body = () => this.sign({ name, seq, token });
    await this.transport.call(token ? "Release" : "Cancel", body, { until, signals: [this.stopped] });
  }

  async release(grant: Grant): Promise<boolean> {
    try {
      await this.end(this.withdraw(grant.request), grant.token, this.transport.soon(grant.deadline));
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
    const acquire = this.withdraw(request);
    if (delayMs > 0) await sleep(delayMs, this.stopped);
    acquire.state = "discarded";
    while (!this.stopped.aborted) {
      try {
        await (token ? this.releaseInTurn(acquire, token) : this.end(acquire, undefined, now() + this.ttlMs));
        break;
      } catch (e) {
        this.retired ||= hasReason(e, ...sessionOver);
        if (e instanceof InvalidError || hasReason(e, ...sessionOver, "TOKEN_NOT_CURRENT", "ACCESS_DENIED")) break;
      }
      await sleep(this.ttlMs / 10, this.stopped);
    }
    this.forget(request);
  }

  /**
   * Releases a hold after the earlier ones with its tag (H9). All holds can be lost at once. Their releases must not
   * add to an overload, nor wait for another shard.
   */
  private async releaseInTurn(acquire: Acquire, token: number): Promise<void> {
    const { tag } = acquire;
    const send = () => (this.stopped.aborted ? undefined : this.end(acquire, token, now() + this.ttlMs));
    const release = Promise.resolve(this.releases.get(tag)).then(send, send);
    this.releases.set(tag, release);
    try {
      await release;
    } finally {
      if (this.releases.get(tag) === release) this.releases.delete(tag);
    }
  }

  /** Closes the session in the shards that it may use (H10). With nothing to list, it sends nothing. */
  async close(): Promise<void> {
    const tags = new Set(this.recentTags);
    const names = new Set(this.latestName ? [this.latestName] : []);
    for (const { name, tag } of this.acquires.values()) {
      if (tag) tags.add(tag);
      else names.add(name);
    }
    this.stop("closed");
    const calls = batches(new Set([...tags, ...names]), (item) => item).map((batch) => {
      const fields = { tags: batch.filter((item) => tags.has(item)), names: batch.filter((item) => names.has(item)) };
      return this.transport.call("CloseSession", () => ({ ...fields, session_id: this.id }));
    });
    await Promise.allSettled(calls);
  }
}
