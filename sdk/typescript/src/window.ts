// Which calls may be sent. It follows the section "Flow control" of the client protocol, and neither reads the clock
// nor does I/O. All times are in milliseconds.

import type { MortiseError } from "./errors.js";
import { List } from "./list.js";

/** Applies until a gateway has set a window. */
export const defaultWindow = 4;
/** Bounds the slots of a backlog of started work, whose releases would outlast their leases in a window of 1. */
const maxBacklogSlots = 8;
/** The time after which an attempt without a reply gives up its slot. */
export const slotTime = 2000;

/** The releases of lost holds are many after an outage, so new work must not wait for all of them. */
export type Kind = "started" | "lost" | "new";

export interface Queued {
  readonly queuedAt: number;
  /** Gives the call a slot, which already counts in `inUse`. Must not call Windows.run. */
  onSlot(window: Window, now: number): void;
  /** Tells the call that its shard has responded. The call has left the queue. Must not call Windows.run. */
  onStallEnd(now: number): void;
}

/** Counts the calls that have a slot, and queues the calls that wait for a slot. */
export class Window {
  inUse = 0;
  /** Each list has its oldest call first. */
  readonly queue: Record<Kind, List<Queued>> = { started: new List(), lost: new List(), new: new List() };
  private lostTurn = false;
  /** How long a call waited before it was abandoned. That counts for as long again. */
  private patience = { ms: 0, until: -Infinity };

  /** Removes a call from the queue, if it is there. */
  remove(call: Queued): void {
    for (const list of Object.values(this.queue)) list.delete(call);
  }

  /** Is like remove, for a call that the application has given up. */
  abandon(call: Queued, now: number): void {
    const ms = now - call.queuedAt;
    if (this.queue.new.delete(call) && now + ms > this.patience.until) this.patience = { ms, until: now + ms };
    this.remove(call);
  }

  get hasQueue(): boolean {
    return Object.values(this.queue).some((list) => list.first);
  }

  /** Removes and returns the call that gets the next slot. The queue must not be empty. */
  shift(now: number): Queued {
    const call = this.queue.started.first ?? this.nextLostOrNew(now);
    this.remove(call);
    return call;
  }

  private nextLostOrNew(now: number): Queued {
    const { lost } = this.queue;
    const { first, last } = this.queue.new;
    if (!first) return lost.first!;
    this.lostTurn = !!lost.first && !this.lostTurn;
    if (this.lostTurn) return lost.first!;
    // While calls are abandoned in the queue, the oldest is about to be, unless it has outlasted them by far.
    const { ms, until } = this.patience;
    return now < until && now - first.queuedAt < 2 * ms ? last! : first;
  }
}

/** The window of a client, and the single slots that keep the calls of stalled shards from filling that window. */
export class Windows {
  readonly main = new Window();
  /** The latest overload or broken gateway since a success. It explains the timeout of a call that was never sent. */
  failure?: MortiseError;
  private readonly stalled = new Map<number, Window>();

  constructor(private readonly gateways: { readonly window: number }) {}

  get isOverloaded(): boolean {
    return this.gateways.window === 1;
  }

  of(stalledShard?: number): Window {
    if (!stalledShard) return this.main;
    if (!this.stalled.has(stalledShard)) this.stalled.set(stalledShard, new Window());
    return this.stalled.get(stalledShard)!;
  }

  endStall(shard: number, now: number): void {
    const window = this.of(shard);
    while (window.hasQueue) window.shift(now).onStallEnd(now);
  }

  /** Gives the free slots to queued calls. It must follow every change that may allow that. */
  run(now: number): void {
    this.fill(this.main, now);
    for (const [shard, window] of this.stalled) {
      this.fill(window, now);
      if (window.inUse === 0) this.stalled.delete(shard);
    }
  }

  private slots(window: Window): number {
    if (window !== this.main) return 1;
    return Math.max(this.gateways.window, Math.min(window.queue.started.size, maxBacklogSlots));
  }

  private fill(window: Window, now: number): void {
    // The size is read each time, because an attempt can replace an idle connection and so reset the window.
    while (window.inUse < this.slots(window) && window.hasQueue) {
      window.inUse++;
      window.shift(now).onSlot(window, now);
    }
  }
}
