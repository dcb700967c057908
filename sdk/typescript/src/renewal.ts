// When and where a lease is renewed (H5, and the section Failover). It neither reads the clock nor does I/O.

import { backoff, type Failover, period, step } from "./failover.js";
import type { Gateway } from "./gateway.js";
import type { Hold } from "./hold.js";

/** Keeps the step of a long TTL from delaying the notice of a second loss. */
const maxHintSpacing = 1500;

/** A tag, an affected hold (H6), or the hold of a fast lock. */
export type Item = string | Hold;

/** A request to renew some items. `sent` is a time before it was sent (H2). */
export interface Renewal {
  gateway: Gateway;
  sent: number;
  /** A search names the holds of its tags; see nameOmitted. */
  purpose: "ask" | "hedge" | "search";
  items: Item[];
}

/** What a Renewer needs from its lease. */
export interface Renewable {
  readonly ttlMs: number;
  /** Returns the items of a new round. */
  beginRound(): Set<Item>;
  /** Returns the items that have a hold whose deadline is no later than the given time. */
  itemsEndingBy(time: number): Set<Item>;
  /** Sends a renewal, in one request or several. Each must be reported to Renewer.onSend and Renewer.onEnd. */
  renew(renewal: Renewal): void;
}

/** The progress of one item's renewal. */
class Progress {
  /** Infinity unless the item needs a result. */
  missingSince = Infinity;
  late = false;
  /** A gateway has responded without the tag since its latest result. */
  omitted = false;
  nextNamingAt = -Infinity;
}

export class Renewer {
  private readonly items = new Map<Item, Progress>();
  private readonly inFlight = new Set<Renewal>();
  private readonly interval: number;
  private readonly step: number;
  private regularRoundAt: number;
  /** The earliest deadline of the valid holds whose item is not missing. The lease keeps it current. */
  deadline = Infinity;
  private hintedAt = -Infinity; // the latest time for which a hint has scheduled a round
  private hintDueAt = Infinity; // unless a hint has arrived since the latest round
  private stepAt = Infinity;
  private retryAt = Infinity;
  private hedging = false; // an item was late in the previous step
  private failures = 0; // since the latest result

  constructor(
    private readonly lease: Renewable,
    private readonly failover: Failover<Gateway>,
    private roundAt: number,
  ) {
    this.interval = period(lease.ttlMs) / 3;
    this.step = step(lease.ttlMs);
    this.regularRoundAt = roundAt + this.interval;
  }

  isMissing(item: Item): boolean {
    return (this.items.get(item)?.missingSince ?? Infinity) < Infinity;
  }

  missing(): Item[] {
    return [...this.items.keys()].filter((item) => this.isMissing(item));
  }

  markMissing(item: Item, since: number): void {
    const progress = this.items.get(item) ?? new Progress();
    progress.missingSince = Math.min(progress.missingSince, since);
    this.items.set(item, progress);
  }

  /** Forgets an item. If it is missing, its successor is missing instead. */
  remove(item: Item, successor?: Item): void {
    const progress = this.items.get(item);
    this.items.delete(item);
    if (progress && successor) this.markMissing(successor, progress.missingSince);
  }

  /** Brings the next round forward. Hints start at most one round per step, or per maxHintSpacing. */
  onHint(now: number): void {
    if (this.hintedAt <= now) this.hintedAt = Math.max(now, this.hintedAt + Math.min(this.step, maxHintSpacing));
    this.hintDueAt = Math.min(this.hintDueAt, this.hintedAt);
  }

  private get nextRoundAt(): number {
    const early = Math.max(this.deadline - 0.6 * this.lease.ttlMs, this.roundAt + this.step);
    return Math.min(this.regularRoundAt, this.hintDueAt, early);
  }

  /** The time at which tick must run. */
  get next(): number {
    return Math.min(this.nextRoundAt, this.stepAt, this.retryAt);
  }

  tick(now: number): void {
    if (now < this.next) return;
    if (this.nextRoundAt <= now) this.beginRound(now);
    this.retryAt = Infinity;
    if (this.stepAt <= now) this.nameOmitted(now);
    this.ask(this.missing(), now);
    if (this.stepAt <= now) {
      this.stepAt = Infinity;
      this.hedgeLateItems(now);
    }
    this.scheduleStep(now);
  }

  /** Keeps the steps running for as long as an item is missing. */
  private scheduleStep(now: number): void {
    if (this.missing().length > 0) {
      this.stepAt = Math.min(this.stepAt, now + this.step);
    } else {
      this.stepAt = Infinity;
      this.hedging = false;
    }
  }

  private beginRound(now: number): void {
    this.roundAt = now;
    this.deadline = this.hintDueAt = Infinity;
    while (this.regularRoundAt <= now) this.regularRoundAt += this.interval;
    const listed = this.lease.beginRound();
    for (const item of this.items.keys()) if (!listed.has(item)) this.remove(item);
    for (const item of listed) this.markMissing(item, now);
  }

  /** Sends the preferred gateway those of some missing items on which it is not working already. */
  ask(missing: Item[], now: number): void {
    const gateway = this.failover.preferred;
    if (!gateway) return;
    const items = this.notInFlightAt(gateway, missing);
    if (items.length > 0) this.lease.renew({ gateway, sent: now, purpose: "ask", items });
  }

  private notInFlightAt(gateway: Gateway, items: Item[]): Item[] {
    const sent = new Set([...this.inFlight].flatMap((request) => (request.gateway === gateway ? request.items : [])));
    return items.filter((item) => !sent.has(item));
  }

  private hedgeLateItems(now: number): void {
    const ending = this.lease.itemsEndingBy(now + this.lease.ttlMs / 3);
    const late: Item[] = [];
    for (const item of this.missing()) {
      const progress = this.items.get(item)!;
      progress.late ||= now - progress.missingSince >= this.interval || ending.has(item);
      if (progress.late) late.push(item);
    }
    const hedges = this.hedging ? 2 : 1;
    this.hedging = late.length > 0;
    if (!this.hedging) return;
    for (let i = 0; i < hedges; i++) {
      const gateway = this.failover.hedge(now, (g) => this.notInFlightAt(g, late).length > 0);
      if (gateway) this.lease.renew({ gateway, sent: now, purpose: "hedge", items: this.notInFlightAt(gateway, late) });
    }
  }

  /** Looks for the holds of late tags by name, because they may have left a shard that can no longer report that. */
  private nameOmitted(now: number): void {
    const gateway = this.failover.preferred;
    if (!gateway) return;
    const items: Item[] = [];
    for (const [item, progress] of this.items) {
      if (!progress.late || !progress.omitted || now < progress.nextNamingAt) continue;
      progress.nextNamingAt = now + this.lease.ttlMs;
      items.push(item);
    }
    if (items.length > 0) this.lease.renew({ gateway, sent: now, purpose: "search", items });
  }

  /** Records a gateway's result for an item. One that was requested before this round does not count for it. */
  settle(item: Item, { gateway, sent }: Renewal): void {
    if (!this.isMissing(item)) return;
    const progress = this.items.get(item)!;
    if (progress.late) this.failover.prefer(gateway);
    progress.late = progress.omitted = false;
    progress.missingSince = sent >= this.roundAt ? Infinity : this.roundAt;
    this.failures = 0;
  }

  /** Records that a gateway has responded without a result for a tag. */
  onOmitted(tag: Item): void {
    if (this.isMissing(tag)) this.items.get(tag)!.omitted = true;
  }

  /** Lets the next step name the holds of a tag again, because a naming that fails does not count. */
  onNamingFailed(tag: Item): void {
    const progress = this.items.get(tag);
    if (progress) progress.nextNamingAt = -Infinity;
  }

  /** Records the start of a request. */
  onSend(request: Renewal): void {
    this.inFlight.add(request);
  }

  /** Records the end of a request, after its results. */
  onEnd(request: Renewal, broken: boolean, now: number): void {
    this.inFlight.delete(request);
    if (broken && request.purpose !== "hedge") this.retryAt = Math.min(this.retryAt, now + backoff(this.failures++));
    this.scheduleStep(now);
  }
}
