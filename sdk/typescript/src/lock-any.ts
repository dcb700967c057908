// Client.lockAny. docs/internals/sets.md defines the algorithm.

import { type Bounds, discard, type Locker, releaseWithin, timeoutCause, tryWithin, withSignal } from "./acquiring.js";
import { exceedsHolds } from "./acquiring.js";
import { HeldError, UnavailableError } from "./errors.js";
import type { Grant } from "./grant.js";
import type { LockOptions } from "./lock-options.js";
import type { LockInfo } from "./reads.js";
import { maxNameBytes, shuffled } from "./sets.js";
import { whenAborted } from "./waiting.js";

const { createHash } = process.getBuiltinModule("node:crypto");

/** A Describe lists no more holders. */
export const maxLockAnyNames = 1000;

const rosterSuffix = "-busy";
const turnSuffix = "-turn";
/** How often a caller follows the roster, before it assumes that unlisted names are in use. */
const guesses = 16;
/** The number of unlisted names that a guess describes, if an earlier guess has failed. */
const sampleSize = 32;
/** The age from which an unlisted hold is assumed to be that of another program. */
const listingDelayMs = 1000;
/** How long a shard that does not answer can keep a caller from the names of other shards. */
const probeMs = 1000;

/** Returns the semaphore's name for sorted names. The access rules and quotas of the first name cover it. */
export function poolName(names: string[]): string {
  const suffix = `#pool-${createHash("sha256").update(names.join("\n")).digest("hex").slice(0, 16)}`;
  const room = Buffer.alloc(maxNameBytes - suffix.length - rosterSuffix.length);
  return room.toString("utf8", 0, room.write(names[0])) + suffix; // write omits a character that does not fit
}

function isFree({ holders, waiters, delayedMs, reservation }: LockInfo): boolean {
  return holders.length === 0 && waiters === 0 && delayedMs === 0 && !reservation;
}

/** Returns whether another program seems to hold or reserve a name that the roster has not listed. */
function isForeign({ holders, reservation }: LockInfo): boolean {
  return Boolean(reservation) || holders.some((holder) => holder.heldForMs > listingDelayMs);
}

/** The state of one call of lockAny. */
export class Pool {
  private readonly name: string;
  /** The latest report of a busy name. */
  private busy?: HeldError;

  constructor(
    private readonly locker: Locker,
    private readonly names: string[],
    private readonly options: LockOptions,
    private readonly bounds: Bounds,
  ) {
    this.name = poolName(names);
  }

  /** Returns an unused grant of one of the names. */
  async lock(): Promise<Grant> {
    const { names, bounds } = this;
    let permit: Grant | undefined;
    try {
      permit = await this.enter(this.name, { mode: "counted", limit: names.length });
      const grant = await (bounds.waits ? this.wait(permit.token) : this.tryFree(names, bounds));
      void this.occupy(names.indexOf(grant.name), permit, grant.hold.ended);
      return grant;
    } catch (e) {
      const endsAtQuota = e instanceof UnavailableError && exceedsHolds(e.cause); // a wait for room has timed out
      const error = endsAtQuota ? e.cause : timeoutCause(bounds, e, this.busy);
      if (permit) await releaseWithin(bounds, [permit]);
      if (error instanceof HeldError) {
        error.message = `none of the ${names.length} names is free: ${error.message}`;
        Error.captureStackTrace(error); // the stack repeats the message
      }
      throw error;
    }
  }

  /** Acquires the permit or the turn. A refusal names the first name, because the caller knows neither lock. */
  private async enter(name: string, options: LockOptions): Promise<Grant> {
    try {
      return await this.locker.lock(name, options, this.bounds);
    } catch (e) {
      throw e instanceof HeldError ? new HeldError(this.names[0], "", "") : e;
    }
  }

  /** Finds a name for a caller whose permit has the given token. */
  private async wait(token: number): Promise<Grant> {
    const guessed = await this.guess(token);
    if (guessed) return guessed;
    const turn = await this.enter(this.name + turnSuffix, {});
    try {
      const probe = tryWithin(this.bounds, 2 * probeMs);
      return await this.tryFree(await this.unlisted(probe), probe).catch(() => this.waitForAll());
    } finally {
      void discard(turn);
    }
  }

  /** Tries unlisted names. Returns undefined if the caller needs the turn. */
  private async guess(token: number): Promise<Grant | undefined> {
    let sample: string[] = [];
    const foreign = new Set<string>();
    for (let attempt = 0; attempt < guesses; attempt++) {
      const bounds = tryWithin(this.bounds, probeMs);
      const [offRoster, turn, ...states] = await Promise.all([
        this.unlisted(bounds),
        this.describe(this.name + turnSuffix, bounds),
        ...sample.map((name) => this.describe(name, bounds)),
      ]);
      const known = sample.filter((_, i) => states[i]);
      for (const name of sample.filter((_, i) => states[i] && isForeign(states[i]))) foreign.add(name);
      const unlisted = offRoster.filter((name) => !foreign.has(name));
      let free = sample.filter((_, i) => states[i] && isFree(states[i]));
      // A guess must not pass the earlier callers that have found no name.
      if (turn?.holders.length || (foreign.size > 0 && unlisted.length + free.length === 0)) break;
      const order = shuffled(unlisted.length, () => true);
      // If the turn is unknown, the reads of a sample would probably fail too.
      sample = turn ? order.slice(0, sampleSize).map((i) => unlisted[i]) : [];
      if (free.length === 0) free = unlisted.filter((name) => !known.includes(name));
      // Callers that arrive together have consecutive tokens, and so choose different names.
      const choice = free[(token + attempt) % free.length];
      try {
        if (choice) return await this.tryName(choice, tryWithin(this.bounds, probeMs));
      } catch (e) {
        if (exceedsHolds(e)) throw e;
      }
    }
    return undefined;
  }

  /** Returns undefined after any error, because a caller need not have the verb read. */
  private describe(name: string, bounds: Bounds): Promise<LockInfo | undefined> {
    return this.locker.describe(name, bounds).catch(() => undefined);
  }

  /** Returns the names that the roster does not list. */
  private async unlisted(bounds: Bounds): Promise<string[]> {
    const roster = await this.describe(this.name + rosterSuffix, bounds);
    const listed = new Set(roster?.holders.map((holder) => holder.value));
    return this.names.filter((_, index) => !listed.has(String(index)));
  }

  /** Tries the names that are not known to be in use, one at a time, since a surplus grant could fail other tries. */
  private async tryFree(names: string[], bounds: Bounds): Promise<Grant> {
    const probe = tryWithin(bounds, probeMs);
    const states = await Promise.all(names.map((name) => this.describe(name, probe)));
    const free = states.map((state) => state && isFree(state));
    const order = [true, undefined].flatMap((known) => shuffled(names.length, (i) => free[i] === known));
    for (const index of order) {
      try {
        return await this.tryName(names[index], bounds);
      } catch (e) {
        if (!(e instanceof HeldError)) throw e;
      }
    }
    return this.tryName(this.names[0], bounds); // its error describes a holder
  }

  private async tryName(name: string, bounds: Bounds): Promise<Grant> {
    try {
      return await this.locker.lock(name, this.options, bounds);
    } catch (e) {
      if (e instanceof HeldError) this.busy = e;
      throw e;
    }
  }

  /** Waits for all names, and returns the first result. */
  private async waitForAll(): Promise<Grant> {
    const cancel = new AbortController();
    const bounds = withSignal(this.bounds, cancel.signal);
    const waits = this.names.map((name) => this.locker.lock(name, this.options, bounds));
    const first = Promise.race(waits);
    const winner = await first.catch(() => undefined);
    cancel.abort();
    for (const result of await Promise.allSettled(waits)) {
      if (result.status === "fulfilled" && result.value !== winner) void discard(result.value);
    }
    return first;
  }

  /**
   * Keeps the permit, and lists a name in the roster, until the name's hold has ended. It must not refer to the grant,
   * which would hide an abandoned grant from the garbage collector.
   */
  private async occupy(index: number, permit: Grant, ended: AbortSignal): Promise<void> {
    const end = whenAborted(ended);
    void end.then(() => discard(permit));
    const bounds = { until: Infinity, waits: false, signals: [ended, this.locker.closed] };
    try {
      const entry = await this.locker.lock(this.name + rosterSuffix, { mode: "shared", value: String(index) }, bounds);
      await end;
      await discard(entry);
    } catch {
      // Without the entry, another caller only needs a further guess.
    }
  }
}
