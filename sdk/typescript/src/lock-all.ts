// Client.lockAll. docs/internals/sets.md defines the algorithm.

import { type Bounds, discard, exceedsHolds, type Locker, settleWithin, timeoutCause } from "./acquiring.js";
import { withSignal } from "./acquiring.js";
import { now } from "./clock.js";
import type { Grant } from "./grant.js";
import type { LockOptions } from "./lock-options.js";
import { onAbort } from "./waiting.js";

export const maxLockAllNames = 100_000;

/** The largest number of names that are tried at once. */
const maxTries = 4096;
/** A shorter wait can end before simultaneous calls have freed the names that they have taken from each other. */
const shortWaitMs = 1000;
/** The number of names that a call that does not wait tries one at a time. */
const singleTries = 32;

/**
 * Returns unused grants of sorted names. It waits only while it holds no later name, so concurrent calls cannot
 * deadlock.
 */
export async function lockAll(
  locker: Locker, names: string[], options: LockOptions, bounds: Bounds, hasTurn = false,
): Promise<Grant[]> {
  const grants: Grant[] = [];
  const discards = new Set<Promise<unknown>>(); // in flight
  const lost = new AbortController();
  const whileValid = withSignal(bounds, lost.signal);
  let tryError: unknown;

  function keep(grant: Grant): void {
    grants.push(grant);
    abortWith(grant.signal, lost);
    grant.check();
  }

  /** Tries names at once, keeps the grants before the first failure, and returns their number. */
  async function keepPrefix(batch: string[]): Promise<number> {
    const before = grants.length;
    const cancel = new AbortController();
    const tryBounds = { ...withSignal(whileValid, cancel.signal), waits: false };
    const tries = batch.map((name) => locker.lock(name, options, tryBounds));
    const settled = Promise.allSettled(tries);
    try {
      for (const attempt of tries) keep(await attempt);
    } catch (e) {
      tryError = e; // the acquire that follows reports a permanent error, a loss or an abort
    }
    // A slow shard must not prolong the grants that will be discarded, but a pool would read a cancelled try as busy.
    if (!hasTurn) cancel.abort();
    for (const result of (await settled).slice(grants.length - before)) {
      if (result.status === "rejected") continue;
      const release: Promise<unknown> = discard(result.value).then(() => discards.delete(release));
      discards.add(release);
    }
    return grants.length - before;
  }

  try {
    // Simultaneous calls that give up soon could each get some names, and all fail, so they take their first names one
    // at a time. A signal can be a timeout too.
    const givesUpSoon = options.signal || bounds.until - now() <= shortWaitMs;
    const singly = bounds.waits ? (givesUpSoon ? 1 : 0) : hasTurn ? 0 : singleTries;
    for (let size = maxTries; grants.length < names.length; ) {
      const isSingle = grants.length < singly;
      const batch = names.slice(grants.length, grants.length + (isSingle ? 1 : size));
      tryError = undefined;
      if (names.length > 1) {
        const kept = await keepPrefix(batch);
        // The wasted tries stay proportional to the progress.
        if (!isSingle) size = Math.min(8 * (kept + 1), maxTries);
        if (kept === batch.length) continue;
        if (exceedsHolds(tryError)) throw tryError;
      }
      keep(await locker.lock(names[grants.length], options, whileValid));
    }
    for (const grant of grants) grant.check();
    return grants;
  } catch (e) {
    const error = timeoutCause(bounds, e, tryError);
    await settleWithin(bounds, [...discards, ...grants.map((grant) => grant.release())]);
    throw error;
  }
}

/** A listener within lockAll would refer to the grants, and so hide abandoned ones from the garbage collector. */
function abortWith(signal: AbortSignal, controller: AbortController): void {
  onAbort([signal], () => controller.abort(signal.reason));
}
