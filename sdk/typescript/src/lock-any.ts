// Client.lockAny. docs/internals/sets.md defines the algorithm.

import { type Bounds, discard, type Locker, releaseWithin, timeoutCause, tryWithin, withSignal } from "./acquiring.js";
import { exceedsHolds, settleWithin } from "./acquiring.js";
import { now } from "./clock.js";
import { HeldError, UnavailableError } from "./errors.js";
import type { Grant } from "./grant.js";
import type { LockOptions } from "./lock-options.js";
import type { LockInfo } from "./reads.js";
import { maxNameBytes, nameSet, shuffled } from "./sets.js";
import { whenAborted } from "./waiting.js";

const { createHash } = process.getBuiltinModule("node:crypto");

/** A Describe lists no more holders. */
const maxLockAnyNames = 1000;

const rosterSuffix = "-busy";
const turnSuffix = "-turn";
/** How often a caller follows the roster, before it assumes that unlisted names are in use. */
const guesses = 16;
/** The number of a caller's first guesses that can omit the roster. */
const blindGuesses = 2;
/** The number of unlisted names that a guess describes, if an earlier guess has failed. */
const sampleSize = 32;
/** The age from which an unlisted hold is assumed to be that of another program. */
const listingDelayMs = 1000;
/** How long a shard that does not answer can keep a caller from the names of other shards. */
const probeMs = 1000;

let latest: { given: string[]; sorted: string[] } | undefined;

/** Is like nameSet, but remembers the latest result, because all callers of a pool pass the same names. */
export function checkedNames(names: readonly string[]): string[] {
  const same = Array.isArray(names) && names.length === latest?.given.length;
  if (same && latest?.given.every((name, i) => name === names[i])) return latest.sorted;
  const sorted = nameSet(names, maxLockAnyNames);
  latest = { given: [...names], sorted };
  return sorted;
}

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
      const roster = await this.describe(this.name + rosterSuffix, probe);
      return await this.tryFree(this.unlisted(roster), probe).catch(() => this.waitForAll());
    } finally {
      void discard(turn);
    }
  }

  /** Tries unlisted names. Returns undefined if the caller needs the turn. */
  private async guess(token: number): Promise<Grant | undefined> {
    const { taken } = this.locker.guesses;
    const untaken = (name: string): boolean => !taken.has(name);
    let candidates: string[] = []; // for the sample
    const foreign = new Set<string>();
    for (let attempt = 0; attempt < guesses; attempt++) {
      // A name that the client has won in another pool is never listed, so only a sample can find it foreign.
      const allTaken = !candidates.some(untaken);
      const order = shuffled(candidates.length, (i) => allTaken || untaken(candidates[i]));
      const sample = order.slice(0, sampleSize).map((i) => candidates[i]);
      const [[turn, ...states], offRoster] = await this.readForGuess(attempt, sample);
      const known = new Set(sample.filter((_, i) => states[i]));
      const found = sample.filter((_, i) => states[i] && isForeign(states[i]));
      for (const name of this.locker.guesses.learnForeign(found, offRoster)) foreign.add(name);
      const unlisted = offRoster.filter((name) => !foreign.has(name));
      let free = sample.filter((_, i) => states[i] && isFree(states[i]));
      // A guess must not pass the earlier callers that have found no name.
      if (turn?.holders.length || (foreign.size > 0 && unlisted.length + free.length === 0)) break;
      // If the turn is unknown, the reads of a sample would probably fail too.
      candidates = turn ? unlisted : [];
      free = free.filter(untaken);
      if (free.length === 0) free = unlisted.filter((name) => !known.has(name) && untaken(name));
      if (free.length === 0) continue;
      // Callers that arrive together have consecutive tokens, and so choose different names.
      const choice = free[(token + attempt) % free.length];
      taken.add(choice);
      try {
        return await this.tryName(choice, tryWithin(this.bounds, probeMs));
      } catch (e) {
        taken.delete(choice);
        if (exceedsHolds(e)) throw e;
      }
    }
    return undefined;
  }

  /** Returns the states of the turn and the sample, and the unlisted names. */
  private async readForGuess(attempt: number, sample: string[]): Promise<[(LockInfo | undefined)[], string[]]> {
    const shared = this.locker.guesses;
    const watched = [this.name + turnSuffix, ...sample];
    if (attempt < blindGuesses && !shared.needsRoster(this.name)) return [await this.joinReads(watched), this.names];
    const [roster, ...states] = await this.joinReads([this.name + rosterSuffix, ...watched]);
    const unlisted = this.unlisted(roster);
    shared.learnRoster(this.name, this.names, unlisted);
    return [states, unlisted];
  }

  /** Describes locks at once, and joins the reads that are in flight. A state can thus be older than the call. */
  private async joinReads(names: string[]): Promise<(LockInfo | undefined)[]> {
    const { reads } = this.locker.guesses;
    const states: (LockInfo | undefined)[] = [];
    if (now() >= this.bounds.until || this.bounds.signals.some((signal) => signal?.aborted)) return states;
    // A read has its own bounds, because the caller that starts it may leave first.
    const bounds = { until: now() + probeMs, waits: false, signals: [this.locker.closed] };
    const joined = names.map(async (name, i) => {
      const read = reads.get(name) ?? this.describe(name, bounds).finally(() => reads.delete(name));
      reads.set(name, read);
      states[i] = await read;
    });
    await settleWithin(tryWithin(this.bounds, probeMs), joined);
    return states;
  }

  /** Returns undefined after any error, because a caller need not have the verb read. */
  private describe(name: string, bounds: Bounds): Promise<LockInfo | undefined> {
    return this.locker.describe(name, bounds).catch(() => undefined);
  }

  /** Returns the names that the roster does not list. */
  private unlisted(roster: LockInfo | undefined): string[] {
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
    void end.then(() => {
      this.locker.guesses.taken.delete(this.names[index]);
      return discard(permit);
    });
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
