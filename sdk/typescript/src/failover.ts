// The choice of a gateway for every request. It follows the section Failover of the client protocol, and neither reads
// the clock nor does I/O. All times are in milliseconds.

/** Keeps the failover of a long TTL prompt. */
const maxPeriod = 30_000;
/** Exceeds the time within which a working gateway responds, even if a shard does not. */
const minTimeout = 6000;
/** The time after its wait_ms at which a call is late. It exceeds an election. */
export const hedgeDelay = 3000;
/** The time after which a call that got no gateway is due again. */
export const recheckDelay = 500;
/** The number of gateways that can get hedges within one period. */
export const budget = 5;

export const period = (ttlMs: number) => Math.min(ttlMs, maxPeriod);
/** A step is rounded up, so that a tag is late in the third step after its round. */
export const step = (ttlMs: number) => Math.ceil(period(ttlMs) / 9);
export const timeout = (ttlMs: number) => Math.max(period(ttlMs), minTimeout);

/** Returns the jittered delay after a failure that follows the given number of others (H11). */
export function backoff(failures: number): number {
  return (Math.min(20 * 2 ** failures, 1000) * (1 + Math.random())) / 2;
}

/** What decides the gateway and the window of a call's next attempt. */
export class CallState<G> {
  /** The latest attempt that was not a hedge. */
  home?: { gateway: G; ended: boolean };
  /** The time at which the call is old enough for a hedge. */
  hedgeAt = Infinity;
  /** The latest failure was pushback. */
  pushback = false;
  /** Set while the call shares the slot of a stalled shard. */
  stalledShard?: number;
}

/** The ring of a client's gateways. */
export class Failover<G extends { respondedAt: number }> {
  ring: G[] = [];
  /** Gets all requests but hedges. There is none from its timeout until any gateway responds. */
  preferred?: G;
  cursor?: G;
  /** Has the recent gateways, including any that have left the ring, so that new addresses do not reset the budget. */
  private readonly hedgedAt = new Map<G, number>();
  private nextCallHedgeAt = -Infinity;
  private backendFailingSince = Infinity;

  constructor(private readonly period: number) {}

  /** Keeps the preferred gateway even if it leaves the ring, because every lookup may return other addresses. */
  setRing(ring: G[]): void {
    this.ring = ring;
  }

  private after(g: G): G {
    return this.ring[(this.ring.indexOf(g) + 1) % this.ring.length];
  }

  prefer(g: G): void {
    if (g !== this.preferred) this.preferred = this.cursor = g;
  }

  /** Returns a useful gateway for a hedge. A recent one has a connection, and so needs no budget. */
  hedge(now: number, isUseful: (g: G) => boolean = () => true): G | undefined {
    for (const [g, hedgedAt] of this.hedgedAt) if (now - hedgedAt >= this.period) this.hedgedAt.delete(g);
    let g = this.cursor!;
    for (const _ of this.ring) {
      g = this.after(g);
      const hedgedAt = this.hedgedAt.get(g);
      if (g !== this.preferred && (hedgedAt !== undefined || this.hedgedAt.size < budget) && isUseful(g)) {
        if (hedgedAt === undefined || g.respondedAt > hedgedAt) this.hedgedAt.set(g, now);
        this.cursor = g;
        return g;
      }
    }
    return undefined;
  }

  /** Is like hedge, but serves one call per hedgeDelay. The other late calls follow that one if it succeeds. */
  private hedgeCall(now: number): G | undefined {
    if (now < this.nextCallHedgeAt) return undefined;
    const g = this.hedge(now);
    if (g) this.nextCallHedgeAt = now + hedgeDelay;
    return g;
  }

  /** Returns the gateway for a call that is due, or undefined if the call must wait. */
  route({ home, hedgeAt, pushback }: CallState<G>, now: number): { gateway: G; isHedge: boolean } | undefined {
    const { preferred } = this;
    if (preferred && home?.gateway !== preferred) return { gateway: preferred, isHedge: false };
    const mayHedge = !preferred || (now >= hedgeAt && !pushback);
    const gateway = mayHedge && this.hedgeCall(now);
    if (gateway) return { gateway, isHedge: true };
    return preferred && home?.ended ? { gateway: preferred, isHedge: false } : undefined;
  }

  onResponse(g: G, now: number): void {
    g.respondedAt = now;
    if (!this.preferred) this.prefer(g);
  }

  /** Takes the place of a hedge for calls that end too soon for one, since only their gateway may fail (H20). */
  onBackendFailure(now: number): void {
    this.backendFailingSince = Math.min(this.backendFailingSince, now);
    const gateway = now - this.backendFailingSince >= hedgeDelay && this.hedgeCall(now);
    if (gateway) this.prefer(gateway);
  }

  onFastSuccess(): void {
    this.backendFailingSince = Infinity;
  }

  onBroken(g: G): void {
    if (g === this.preferred || !this.preferred) this.prefer(this.after(g));
  }

  onTimeout(g: G, sent: number): void {
    if (g === this.preferred && g.respondedAt <= sent) this.preferred = undefined;
  }
}
