// The windows of a client, with their timers.

import { now, realTime } from "./clock.js";
import type { MortiseError } from "./errors.js";
import { type Slot, Window } from "./window.js";

const mainBase = 4;
const stalledBase = 1;

export interface Queued {
  readonly queuedAt: number;
  /** Must not call TimedWindow.run. */
  onSlot(slot: Slot, time: number): void;
}

export class TimedWindow extends Window<Queued> {
  /** The latest transient failure since a success. It explains the timeout of a call that was never sent. */
  failure?: MortiseError;
  /** The cause of the latest resting slot. */
  overload?: MortiseError;
  private timer?: NodeJS.Timeout;
  private timerAt = Infinity;

  /** Gives the free slots to queued calls. It must follow every change that may allow that. */
  run(time: number): void {
    for (let admitted = this.admit(time); admitted; admitted = this.admit(time)) {
      const [call, slot] = admitted;
      call.onSlot(slot, time);
    }
    if (this.timerAt <= this.next) return;
    realTime.clearTimeout(this.timer);
    this.timerAt = this.next;
    this.timer = realTime.setTimeout(() => this.onTimer(), Math.max(this.timerAt - time, 1)).unref();
  }

  private onTimer(): void {
    this.timerAt = Infinity;
    this.run(now());
  }
}

export class Windows {
  readonly strict = new TimedWindow(mainBase);
  readonly fast = new TimedWindow(mainBase);
  /** A listing waits for every shard, so it would keep the slots of other calls while one is down. */
  readonly listings = new TimedWindow(mainBase);
  /** The releases of lost holds are many after an outage, and new work must not wait for them. */
  readonly lost = new TimedWindow(mainBase);
  private readonly stalled = new Map<number, TimedWindow>(); // at most one for each shard of the cluster

  /** An idle window is replaced, so that its credits do not outlast the stall. */
  ofShard(shard: number): TimedWindow {
    if (this.stalled.get(shard)?.isIdle(now()) ?? true) this.stalled.set(shard, new TimedWindow(stalledBase));
    return this.stalled.get(shard)!;
  }
}
