// The session of the strict tier: renewal by tag, and cleanup of the acquires that have ended.

import type { AcquireRequest, Fields, Responses } from "./api.js";
import { leaseEnd, now } from "./clock.js";
import { DeniedError, LostError, MortiseError, UnavailableError } from "./errors.js";
import { CallState, step } from "./failover.js";
import { hasReason } from "./failures.js";
import type { Gateway } from "./gateway.js";
import type { Hold } from "./hold.js";
import { type Context, Lease } from "./lease.js";
import { freshRandom } from "./random.js";
import type { Item, Renewal } from "./renewal.js";
import { beforeExit, cleanupGraceMs, keepAlive, sleep } from "./waiting.js";

/** The limits of a list in one request. The bytes leave room for the other fields in the gateway's 1 MiB. */
const maxBatchItems = 16_384;
const maxBatchBytes = 1_000_000;

/** The reasons after which a new session is certain to help. */
export const sessionReplaceable = ["SESSION_ENDED", "SESSION_COPIED"];
/** The reasons after which a session takes no new acquires. */
export const sessionOver = [...sessionReplaceable, "SESSION_INVALID", "SESSION_FOREIGN"];
const finalDenials = [...sessionOver, "ACCESS_DENIED", "NOT_HOLDER"];

/** An acquire for which the service may have a hold or wait. */
interface Acquire {
  name: string;
  seq: number;
  /**
   * Only a "live" acquire is renewed. An "ending" one awaits its release and a "delayed" one its lock-delay; both keep
   * the session open. Of a "discarded" one only the cleanup remains, which closing the session completes too.
   */
  state: "live" | "ending" | "delayed" | "discarded";
  tag?: string;
  /** The service may have confirmed its grant. */
  confirming?: boolean;
  hold?: Hold;
  /** Its hold has ended without a release by the application. */
  lost?: boolean;
  /** Set while its cancel waits for the reply to an attempt. It ends that wait. */
  cancelNow?: () => void;
  /** The state of its release or cancel. */
  ending?: CallState<Gateway>;
}

/** Reports whether only a Cancel may end an acquire, because a Release or CloseSession would leave a minimum hold. */
function isUnused({ confirming, hold }: Acquire): boolean {
  return !!confirming && (!hold || hold.unused);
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

/** A session, which closes itself after one TTL without use. */
export class Session extends Lease {
  /** The session takes no new acquires (H8). */
  retired = false;
  private used = now();
  private latestName?: string;

  private readonly acquires = new Map<number, Acquire>(); // by seq
  /** The acquires that cannot exist. They have no seq, so that a long queue does not hold back the watermark. */
  private readonly unnumbered = new Set<AcquireRequest>();
  private nextSeq = 1;
  private readonly incomplete = new Set<number>(); // the seqs that are neither answered nor abandoned
  private firstIncomplete = 1;
  private nonce = 0; // tells copies of the process apart (H8)
  private nonceInUse = false; // the session has had an acquire at all times since the draw

  private recentTags = new Set<string>(); // received since the latest round
  private checksumBelow = 0;
  private nextChecksumBelow = 0;

  private readonly controller = new AbortController(); // ends the cleanups

  constructor(
    context: Context,
    ttlMs: number,
    private id: string,
    readonly opened: number,
  ) {
    super(context, ttlMs);
    this.transport.gateways.sessions.set(id, this);
  }

  /** Handles a gateway's hint that a hold may have been lost. */
  onHint(): void {
    this.renewer.onHint(now());
    this.tick();
  }

  /** Reports whether the session takes new acquires, and if so keeps it open for another TTL. */
  use(): boolean {
    if (this.retired || this.stopped) return false;
    this.used = now();
    return true;
  }

  override stop(reason: string): void {
    const { sessions } = this.transport.gateways;
    for (const [id, session] of sessions) if (session === this) sessions.delete(id);
    this.controller.abort();
    super.stop(reason);
  }

  admit(fields: AcquireRequest): AcquireRequest {
    const request = { seq: undefined, nonce: undefined, ...fields }; // V8 is slow to add a field after a spread
    this.unnumbered.add(request);
    return request;
  }

  override attempt(request: AcquireRequest): Fields {
    if (this.unnumbered.has(request)) {
      if (this.retired) throw new MortiseError("the session takes no new acquires", "SESSION_ENDED"); // H8
      this.unnumbered.delete(request);
      if (!this.nonceInUse) this.nonce = freshRandom(Number.MAX_SAFE_INTEGER);
      this.nonceInUse = true;
      request.nonce = this.nonce;
      const seq = (request.seq = this.nextSeq++);
      this.acquires.set(seq, { name: request.name, seq, state: "live" });
      this.incomplete.add(seq);
    }
    return this.sign(request);
  }

  override rejected(request: AcquireRequest): void {
    const acquire = this.find(request);
    this.complete(acquire);
    this.acquires.delete(acquire.seq);
    this.nonceInUse &&= this.acquires.size > 0;
    this.unnumbered.add(request);
    request.seq = undefined;
  }

  private find(request: AcquireRequest): Acquire {
    return this.acquires.get(request.seq!)!;
  }

  private sign(fields: Fields): Fields {
    return { session_id: this.id, first_incomplete_seq: this.firstIncomplete, ...fields };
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

  override confirming(request: AcquireRequest): void {
    this.find(request).confirming = true;
  }

  override add(hold: Hold): void {
    this.find(hold.request).hold = hold;
    super.add(hold);
  }

  override forget(request: AcquireRequest): void {
    if (!this.unnumbered.delete(request)) this.delete(request.seq!);
  }

  private delete(seq: number): void {
    this.acquires.delete(seq);
    this.nonceInUse &&= this.acquires.size > 0;
    if (this.closing && this.acquires.size === 0) this.stop("closed");
  }

  override mustName(hold: Hold): boolean {
    return this.renewer.isMissing(hold);
  }

  protected itemOf(hold: Hold): Item {
    return this.mustName(hold) ? hold : this.find(hold.request).tag!;
  }

  beginRound(): Set<Item> {
    const acquires = [...this.acquires.values()];
    if (this.unnumbered.size > 0 || acquires.some((a) => a.state !== "discarded" || isUnused(a))) {
      this.used = now();
    } else if (this.retired || now() - this.used > this.ttlMs) {
      void this.closeSession();
      return new Set();
    }
    const items = new Set<Item>(this.recentTags);
    this.recentTags = new Set();
    for (const { state, tag, hold } of acquires) if (state === "live" && tag) items.add(hold ? this.itemOf(hold) : tag);
    this.checksumBelow = this.nextChecksumBelow;
    this.nextChecksumBelow = this.nextSeq;
    return items;
  }

  renew(renewal: Renewal): void {
    if (renewal.purpose === "search") {
      const tags = new Set(renewal.items);
      const valid = [...this.holds].filter((hold) => renewal.sent < hold.deadline && !hold.suspension); // H18
      this.renewByName(renewal, valid.filter((hold) => tags.has(this.itemOf(hold))));
      return;
    }
    const sums = new Map(renewal.items.filter((item) => typeof item === "string").map((tag) => [tag, 0]));
    for (const { state, tag = "", seq } of this.acquires.values()) {
      if (state === "live" && seq < this.checksumBelow && sums.has(tag)) sums.set(tag, sums.get(tag)! + seq);
    }
    for (const batch of batches(sums, (entry) => entry)) this.renewTags(renewal, Object.fromEntries(batch));
    this.renewByName(renewal, renewal.items.filter((item) => typeof item !== "string"));
  }

  private keepAlive(renewal: Renewal, fields: Fields, apply: (response: Responses["KeepAlive"]) => void): void {
    void this.send(renewal, "KeepAlive", { ...fields, session_id: this.id }, (response) => {
      this.id = response.session_id ?? this.id;
      this.transport.gateways.sessions.set(this.id, this);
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
    const items = Object.keys(tags);
    this.keepAlive({ ...renewal, items }, { tags, checksum_below: this.checksumBelow }, (response) => {
      const affected = this.applyTags(renewal, items, response);
      const time = now();
      for (const hold of affected) this.renewer.markMissing(hold, time);
      if (affected.length > 0) this.renewer.ask(affected, time);
      for (const { name, seq } of response.orphans ?? []) {
        if (known(seq) || this.acquires.has(seq)) continue;
        const orphan: Acquire = { name, seq, state: "discarded" };
        this.acquires.set(seq, orphan);
        void this.cleanUp(orphan);
      }
    });
  }

  /**
   * Extends the holds that were renewed, and returns the holds that are newly affected (H6). A result applies to
   * whichever acquires have the tag when it arrives, because a tag states a fact that stays true.
   */
  private applyTags(renewal: Renewal, tags: string[], response: Responses["KeepAlive"]): Hold[] {
    const results = new Map<string | undefined, { nextTag?: string; seqs?: Set<number> }>();
    for (const tag of response.renewed_tags ?? []) results.set(tag, { nextTag: tag });
    for (const { tag, next_tag, affected } of response.changed_tags ?? []) {
      results.set(tag, { nextTag: next_tag, seqs: new Set(affected) });
    }
    const [deadline, time] = [leaseEnd(renewal.sent, response.lease_for_ms), now()];
    const affected: Hold[] = [];
    for (const acquire of this.acquires.values()) {
      const result = results.get(acquire.tag);
      if (!result || acquire.state !== "live") continue;
      if (result.nextTag && !result.seqs?.has(acquire.seq)) {
        acquire.tag = result.nextTag;
        acquire.hold?.extend(deadline, renewal.sent, time);
      } else if (acquire.hold?.update(time)) {
        if (acquire.hold.suspension) acquire.hold.lose("unconfirmed"); // H18
        else if (!this.mustName(acquire.hold)) affected.push(acquire.hold);
      }
    }
    for (const tag of tags) {
      if (results.has(tag)) this.settle(tag, renewal);
      else this.renewer.onOmitted(tag);
    }
    for (const { tag, next_tag } of response.changed_tags ?? []) this.renewer.remove(tag, next_tag);
    if (results.size < tags.length) this.fail(new UnavailableError("the gateway did not reach all shards"));
    return affected.filter((hold) => this.holds.has(hold)); // the listener of a loss may have released some
  }

  /** Names holds (H6). An affected one without a result remains affected. */
  private renewByName(renewal: Renewal, holds: Hold[]): void {
    const holdRef = ({ name, token }: Hold) => ({ name, token });
    for (const batch of batches(holds, holdRef)) {
      const items = renewal.purpose === "search" ? batch.map((hold) => this.itemOf(hold)) : batch;
      this.keepAlive({ ...renewal, items }, { holds: batch.map(holdRef) }, ({ holds: statuses = [], lease_for_ms }) => {
        const [deadline, time] = [leaseEnd(renewal.sent, lease_for_ms), now()];
        for (const [i, status] of statuses.entries()) {
          const hold = batch[i];
          if (status.state === "unknown" || !hold.update(time) || hold.suspension) continue; // H18
          this.settle(hold, renewal);
          this.renewer.remove(hold);
          if (status.state === "held") {
            this.find(hold.request).tag = status.tag;
            hold.extend(deadline, renewal.sent, time);
          } else {
            hold.lose(status.reason === "unspecified" ? "expired" : status.reason);
          }
        }
        if (batch.some((hold) => this.mustName(hold))) {
          this.fail(new UnavailableError("the gateway did not reach all shards"));
        }
      });
    }
  }

  /** Stops renewing an acquire, and returns it. */
  private withdraw(request: AcquireRequest): Acquire {
    const acquire = this.find(request);
    acquire.state = "ending";
    if (acquire.hold) this.renewer.remove(acquire.hold);
    this.complete(acquire);
    return acquire;
  }

  /** Releases or cancels an acquire. */
  private async end(acquire: Acquire, until: number): Promise<void> {
    const { name, seq, hold } = acquire;
    const used = hold && !hold.unused;
    const fields = used ? { name, seq, token: hold.token } : { name, seq, nonce: this.nonce };
    const body = () => this.sign(fields);
    const state = (acquire.ending ??= new CallState());
    const options = { until, state, releasesLostHold: acquire.lost, signals: [this.controller.signal] };
    await this.transport.call(used ? "Release" : "Cancel", body, options);
  }

  async release(hold: Hold): Promise<boolean> {
    try {
      await this.end(this.withdraw(hold.request), this.transport.soon(hold.deadline));
      this.forget(hold.request);
      return true;
    } catch (e) {
      void this.discard(hold.request);
      if (hasReason(e, "TOKEN_NOT_CURRENT", "SESSION_ENDED") && now() < hold.deadline && !this.stopped) {
        throw new LostError(hold.name, "forced"); // only another party can end a hold within its lease
      }
      return false;
    }
  }

  async discard(request: AcquireRequest, delayMs = 0): Promise<void> {
    const { state, hold } = this.find(request);
    const acquire = this.withdraw(request);
    acquire.lost = state === "live" && !!hold && !hold.unused;
    if (delayMs > 0) {
      acquire.state = "delayed";
      await sleep(delayMs, this.controller.signal);
    }
    acquire.state = "discarded";
    await keepAlive(this.cleanUp(acquire), cleanupGraceMs);
  }

  /**
   * Is like discard, for an abandoned acquire whose only attempt has had no reply (H9). An overloaded gateway rejects
   * most such attempts, and cannot shed their cancels. Neither a close nor the end of the process waits for the reply.
   */
  async cancelAfterReply(request: AcquireRequest, mayHaveEffect: Promise<boolean>): Promise<void> {
    if (this.closing) return this.discard(request);
    const acquire = this.withdraw(request);
    acquire.state = "discarded";
    const hurried = new Promise<boolean>((resolve) => (acquire.cancelNow = () => resolve(true)));
    const undo = beforeExit(acquire.cancelNow!);
    const mayExist = await Promise.race([mayHaveEffect, hurried]);
    undo();
    acquire.cancelNow = undefined;
    if (mayExist) await keepAlive(this.cleanUp(acquire), cleanupGraceMs);
    else this.delete(acquire.seq);
  }

  /**
   * Releases or cancels an acquire that has no caller (H9). It keeps trying while the session is open, because the
   * renewals of other holds keep the acquire alive. It never rejects.
   */
  private async cleanUp(acquire: Acquire): Promise<void> {
    while (!this.stopped) {
      try {
        await this.end(acquire, Infinity);
        break;
      } catch (e) {
        this.retired ||= hasReason(e, ...sessionOver);
        const unauthenticated = e instanceof DeniedError && !hasReason(e, ...finalDenials); // H14
        if (!unauthenticated) break;
        await sleep(step(this.ttlMs), this.controller.signal);
      }
    }
    this.delete(acquire.seq);
  }

  protected async freeUnused(): Promise<void> {
    const acquires = () => [...this.acquires.values()];
    const inUse = ({ state, hold }: Acquire) => state === "delayed" || (state === "live" && !!hold?.scoped);
    if (!acquires().some((acquire) => inUse(acquire) || isUnused(acquire))) return this.closeSession();
    this.retired = true;
    for (const { cancelNow } of acquires()) cancelNow?.();
    for (const hold of this.holds) if (!hold.scoped) hold.lose("closed");
    const until = this.transport.soon();
    while (!this.stopped && !acquires().every(inUse) && now() < until) await sleep(10);
    for (const acquire of acquires()) acquire.confirming = false; // an outage must not keep the session for ever
  }

  /** Closes the session in the shards that it may use (H10). With nothing to list, it sends nothing. */
  private async closeSession(): Promise<void> {
    const tags = new Set(this.recentTags);
    const names = new Set(this.latestName ? [this.latestName] : []);
    for (const { name, tag } of this.acquires.values()) {
      if (tag) tags.add(tag);
      else names.add(name);
    }
    this.stop("closed");
    const calls = batches(new Set([...tags, ...names]), (item) => item).map((batch) => {
      const fields = { tags: batch.filter((item) => tags.has(item)), names: batch.filter((item) => names.has(item)) };
      return this.transport.call("CloseSession", () => ({ ...fields, session_id: this.id, nonce: this.nonce }));
    });
    await Promise.allSettled(calls);
  }
}
