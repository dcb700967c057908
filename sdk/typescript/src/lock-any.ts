// Client.lockAny and Client.lockSome. docs/internals/sets.md defines the algorithm.

import { type Bounds, discard, exceedsHolds, type Locker, settleWithin, timeoutCause } from "./acquiring.js";
import { withSignal } from "./acquiring.js";
import type { Responses } from "./api.js";
import { HeldError } from "./errors.js";
import { isTransient } from "./failures.js";
import type { Grant } from "./grant.js";
import { lockAll } from "./lock-all.js";
import type { LockOptions } from "./lock-options.js";
import { turnOf } from "./sets.js";
import { readWaitMs, sleep } from "./waiting.js";

/** Separates the reads of a try that queues for the turn, and follows a try that has failed for a transient reason. */
const pauseMs = 100;

/** One call for `count` of some sorted names. */
export class PoolCall {
  private readonly turn: string;
  private busy?: HeldError; // the latest report of a busy name

  constructor(
    private readonly locker: Locker,
    private readonly names: string[],
    private readonly count: number,
    private readonly options: LockOptions,
  ) {
    this.turn = turnOf(names);
  }

  /** Returns unused grants in name order. */
  async lock(bounds: Bounds): Promise<Grant[]> {
    let turn: Grant | undefined;
    try {
      turn = await this.awaitTurn(bounds);
      turn.hold.warnsOfNesting = false; // the other calls of this client queue behind it without any risk
      return await this.takeFree(bounds);
    } catch (e) {
      const error = timeoutCause(bounds, e, this.busy);
      if (error instanceof HeldError) {
        const [few, are] = this.count > 1 ? [`fewer than ${this.count}`, "are"] : ["none", "is"];
        error.message = `${few} of the ${this.names.length} names ${are} free: ${error.message}`;
        Error.captureStackTrace(error); // the stack repeats the message
      }
      if (turn) await settleWithin(bounds, [discard(turn)]); // the error may end the process and so stall the pool
      throw error;
    } finally {
      if (turn) void discard(turn);
    }
  }

  /** Acquires the turn. A refusal names one of the caller's names, because the caller does not know the turn. */
  private async awaitTurn(bounds: Bounds): Promise<Grant> {
    const stop = new AbortController();
    try {
      return await this.locker.lock(this.turn, {}, bounds).catch((e) => {
        if (bounds.waits || !(e instanceof HeldError)) throw e;
        const queued = withSignal(bounds, stop.signal);
        this.awaitShortage(queued).then(() => stop.abort(e), (failure) => stop.abort(failure));
        return this.locker.lock(this.turn, {}, { ...queued, waits: true });
      });
    } catch (e) {
      throw e instanceof HeldError ? (this.busy ?? new HeldError(this.names[0], "", "")) : e;
    } finally {
      stop.abort();
    }
  }

  private async awaitShortage(bounds: Bounds): Promise<void> {
    while (!(await this.read(0, bounds)).busyName) await sleep(pauseMs, ...bounds.signals);
  }

  /** Reads the free names. If there are too few, the result also has one of the other names. */
  private async read(waitMs: number, bounds: Bounds): Promise<Responses["FindFree"] & { busyName?: string }> {
    const { names, count, turn } = this;
    const response = await this.locker.findFree({ names, count, turn }, waitMs, bounds);
    if (response.free.length >= count) return response;
    const busyName = names.find((name) => !response.free.includes(name))!;
    this.busy = new HeldError(busyName, "", "");
    return { ...response, busyName };
  }

  /** Searches for free names. If other callers take them, it also queues at one name, and the first grant wins. */
  private async takeFree(callBounds: Bounds): Promise<Grant[]> {
    const stop = new AbortController();
    const bounds = withSignal(callBounds, stop.signal);
    let direct: Promise<Grant> | undefined;
    const search = this.search(bounds, (name) => {
      if (direct || !bounds.waits || this.count > 1) return;
      direct = this.locker.lock(name, this.options, bounds);
      void Promise.allSettled([direct]).then(() => stop.abort());
    });
    const directWins = await search.then(() => false, () => stop.signal.aborted);
    stop.abort();
    if (directWins) return [await direct!];
    direct?.then(discard, () => {});
    return search;
  }

  private async search(bounds: Bounds, onContended: (name: string) => void): Promise<Grant[]> {
    const { locker, names, count, options } = this;
    // The first read returns at once, so that a timeout can tell a full pool from an outage.
    for (let waitMs = 1; ; waitMs = readWaitMs) {
      const { free, contended, busyName } = await this.read(bounds.waits ? waitMs : 0, bounds);
      if (contended) onContended(contended);
      const freed = busyName && !bounds.waits && (await locker.lock(busyName, options, bounds)); // to name a holder
      if (freed) await settleWithin(bounds, [discard(freed)]);
      if (busyName) continue;
      const chosen = new Set(free.slice(0, count));
      const sorted = names.filter((name) => chosen.has(name));
      try {
        return await lockAll(locker, sorted, options, { ...bounds, waits: false }, true);
      } catch (e) {
        if (e instanceof HeldError) onContended(free[0]);
        else if (bounds.waits && isTransient(e) && !exceedsHolds(e)) await sleep(pauseMs, ...bounds.signals);
        else throw e;
        if (e instanceof HeldError) this.busy = e;
      }
    }
  }
}
