// Client.lockAll. docs/internals/sets.md defines the algorithm.

import { type Bounds, discard, handOver, type Locker, settleWithin, timeoutCause } from "./acquiring.js";
import { exceedsHolds, tryWithin, withSignal } from "./acquiring.js";
import type { Grant } from "./grant.js";
import { Grants } from "./grants.js";
import type { LockOptions } from "./lock-options.js";
import { onAbort } from "./waiting.js";

export const maxLockAllNames = 100_000;

/** The largest number of names that are tried at once. */
const maxTries = 4096;

/** Locks sorted names. It waits only while it holds no later name, so concurrent calls cannot deadlock. */
export async function lockAll(locker: Locker, names: string[], options: LockOptions, bounds: Bounds): Promise<Grants> {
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
    const tryBounds = tryWithin(withSignal(whileValid, cancel.signal));
    const tries = batch.map((name) => locker.lock(name, options, tryBounds));
    const settled = Promise.allSettled(tries);
    try {
      for (const attempt of tries) keep(await attempt);
    } catch (e) {
      tryError = e; // the acquire that follows reports a permanent error, a loss or an abort
    }
    cancel.abort(); // a slow shard must not prolong the grants that will be discarded
    for (const result of (await settled).slice(grants.length - before)) {
      if (result.status === "rejected") continue;
      const release: Promise<unknown> = discard(result.value).then(() => discards.delete(release));
      discards.add(release);
    }
    return grants.length - before;
  }

  try {
    for (let size = maxTries; grants.length < names.length; ) {
      const batch = names.slice(grants.length, grants.length + size);
      tryError = undefined;
      if (names.length > 1) {
        const kept = await keepPrefix(batch);
        size = Math.min(8 * (kept + 1), maxTries); // the wasted tries stay proportional to the progress
        if (kept === batch.length) continue;
        if (exceedsHolds(tryError)) throw tryError;
      }
      keep(await locker.lock(names[grants.length], options, whileValid));
    }
    const all = new Grants(grants);
    all.check();
    handOver(bounds, grants);
    return all;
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
