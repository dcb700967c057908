// The acquires of one fast lock, of which only one polls. It follows the section Fast locks of the client protocol.

import { now } from "./clock.js";
import { List } from "./list.js";
import { type Signals, sleep } from "./waiting.js";

/** How long a lock passes from one waiter of the client to the next without a pause. */
const maxHandoverMs = 1000;
/** The longest time between the polls of another client. */
const pauseMs = 250;
/** The shortest time limit with which a new acquire waits for the end of a pause. */
const minPatienceMs = 1000;

export interface Line {
  /** Holds the lock, or else polls it. */
  front: Place;
  waiters: List<Place>;
  /** The time of the first handover after the latest pause or poll. */
  since: number;
  pauseEnd: number;
}

/** The place of one acquire in the line of its lock. */
export class Place {
  private atFront?: AbortController;

  constructor(
    private readonly lines: Map<string, Line>,
    private readonly name: string,
  ) {}

  private line(): Line {
    let line = this.lines.get(this.name);
    line ??= { front: this, waiters: new List(), since: Infinity, pauseEnd: -Infinity };
    this.lines.set(this.name, line);
    return line;
  }

  private get pauseEnd(): number {
    return this.lines.get(this.name)?.pauseEnd ?? -Infinity;
  }

  /** Returns the delay of a new wait. A caller that repeats its acquire would otherwise cut every pause short. */
  firstDelay(until: number): number {
    return until - now() < minPatienceMs ? 0 : Math.max(this.pauseEnd - now(), 0);
  }

  /** Records a grant. An acquire that loses the front joins the waiters when it next finds the lock busy. */
  takeFront(): void {
    this.line().front = this;
  }

  /** Follows a busy response. Reports whether the acquire must wait for the front, instead of polling. */
  join(): boolean {
    const line = this.line();
    if (line.front === this) {
      line.since = Infinity;
      return false;
    }
    this.atFront = new AbortController();
    line.waiters.push(this);
    return true;
  }

  /** Reports whether an acquire that has joined the waiters may try before the time `until`. */
  async wait(until: number, signals: Signals): Promise<boolean> {
    const { signal } = this.atFront!;
    await sleep(until - now(), signal, ...signals);
    if (now() < this.pauseEnd) await sleep(Math.min(until, this.pauseEnd) - now(), ...signals);
    for (const other of signals) other?.throwIfAborted();
    return signal.aborted && now() < until;
  }

  /** Leaves the line, if the acquire is in it. If it is at the front, the oldest waiter may try. */
  leave(): void {
    const line = this.lines.get(this.name);
    if (line?.front !== this) return void line?.waiters.delete(this);
    const next = line.waiters.first;
    if (!next) return void this.lines.delete(this.name);
    const time = now();
    line.waiters.delete(next);
    line.front = next;
    line.since = Math.min(line.since, time);
    if (time - line.since >= maxHandoverMs) {
      line.since = Infinity;
      line.pauseEnd = time + pauseMs; // other clients would otherwise never find the lock free
    }
    next.atFront!.abort();
  }
}
