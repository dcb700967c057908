// Which calls may be sent. It follows the section "Flow control" of the client protocol, and neither reads the clock
// nor does I/O. All times are in milliseconds.

import { List } from "./list.js";

/** The time after which an attempt without a response gives up its slot. */
export const slotTime = 2000;
/** The time for which a response adds a slot. */
const creditTime = 500;
const maxSlots = 1024;

export interface Slot {
  endsAt: number;
}

export class Window<C extends { readonly queuedAt: number }> {
  private readonly slots = new Set<Slot>();
  private readonly resting = new Set<Slot>(); // those that wait out an overload of new work
  private nextSlotEnd = Infinity; // no slot ends earlier
  private readonly credits: number[] = []; // their times, oldest first
  private readonly startedWork = new List<C>();
  private readonly newWork = new List<C>();
  /** How long a call waited before it was abandoned. That counts for as long again. */
  private patience = { ms: 0, until: -Infinity };

  constructor(private readonly base: number) {}

  /** Queues a call. Started work precedes all new work. */
  enqueue(call: C, isNew: boolean): void {
    (isNew ? this.newWork : this.startedWork).push(call);
  }

  /** Removes a call from the queue, if it is there. */
  remove(call: C): void {
    this.startedWork.delete(call);
    this.newWork.delete(call);
  }

  /** Is like remove, for a call that the application has given up. */
  abandon(call: C, now: number): void {
    const ms = now - call.queuedAt;
    if (this.newWork.delete(call) && now + ms > this.patience.until) this.patience = { ms, until: now + ms };
    this.startedWork.delete(call);
  }

  /** Gives the next call in the queue a slot, if one is free. */
  admit(now: number): [C, Slot] | undefined {
    const call = this.startedWork.first ?? this.nextNewWork(now);
    if (!call) return undefined;
    this.expire(now);
    const inUse = this.slots.size - (this.startedWork.first ? this.resting.size : 0); // started work is not shed
    if (inUse >= this.base + this.credits.length) return undefined;
    this.remove(call);
    return [call, this.take(now)];
  }

  /** Takes a slot, even if none is free. */
  take(now: number): Slot {
    const slot = { endsAt: Infinity };
    this.slots.add(slot);
    this.keep(slot, now + slotTime);
    return slot;
  }

  /** While calls are abandoned in the queue, the oldest is about to be, unless it has outlasted them by far. */
  private nextNewWork(now: number): C | undefined {
    const { first, last } = this.newWork;
    const { ms, until } = this.patience;
    return first && now < until && now - first.queuedAt < 2 * ms ? last : first;
  }

  private expire(now: number): void {
    while (this.credits[0] <= now - creditTime) this.credits.shift();
    if (now < this.nextSlotEnd) return;
    this.nextSlotEnd = Infinity;
    for (const slot of this.slots) {
      if (slot.endsAt <= now) this.free(slot);
      else this.nextSlotEnd = Math.min(this.nextSlotEnd, slot.endsAt);
    }
  }

  /** Sets the end of a slot that has not ended. */
  keep(slot: Slot, until: number): void {
    slot.endsAt = until;
    this.nextSlotEnd = Math.min(this.nextSlotEnd, until);
  }

  /** Is like keep, after an overload of new work. */
  rest(slot: Slot, until: number): void {
    this.resting.add(slot);
    this.keep(slot, until);
  }

  /** Whether a slot rests, as of the latest call of admit. */
  get isResting(): boolean {
    return this.resting.size > 0;
  }

  free(slot: Slot): void {
    this.resting.delete(slot);
    this.slots.delete(slot);
  }

  /** Records a timely response. */
  credit(now: number): void {
    if (this.base + this.credits.push(now) > maxSlots) this.credits.shift();
  }

  /** Reports whether the window has neither slots in use nor a queue. */
  isIdle(now: number): boolean {
    if (this.hasQueue) return false;
    this.expire(now);
    return this.slots.size === 0;
  }

  private get hasQueue(): boolean {
    return !!(this.startedWork.first ?? this.newWork.first);
  }

  /** The time at which admit must be tried again, unless a slot is freed before. */
  get next(): number {
    return this.hasQueue ? this.nextSlotEnd : Infinity;
  }
}
