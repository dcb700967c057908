// The options and results of reads.

import type { Mode, Reserved, Responses } from "./api.js";

/** One hold of a lock. `token` is 0 in the fast tier. */
export interface Holder {
  client: string;
  token: number;
  mode: Mode;
  permits: number;
  heldForMs: number;
  value: string;
}

/** A running reservation, whether or not it is claimed. `client` has made it. */
export interface Reservation {
  handle: string;
  client: string;
  remainingMs: number;
  /** The value with which it was made, or "". It is always "" in a ListedLock. */
  value: string;
}

/** The state of a lock. `delayedMs` is the remaining lock-delay or minimum hold of an ended hold. */
export interface LockInfo {
  holders: Holder[];
  waiters: number;
  limit: number;
  delayedMs: number;
  /** Absent unless the lock is reserved. */
  reservation?: Reservation;
}

/** A lock in use. `client`, `token` and `heldForMs` describe its first hold; `mode` is undefined if it has none. */
export interface ListedLock {
  name: string;
  mode?: Mode;
  client: string;
  token: number;
  heldForMs: number;
  waiters: number;
  /** Absent unless the lock is reserved. */
  reservation?: Reservation;
}

/** The options of a read. */
export interface ReadOptions {
  signal?: AbortSignal;
}

/** @internal */
export function lockInfo(r: Responses["Describe"]): LockInfo {
  const holders = r.holders.map(({ holder, token, mode, permits, held_for_ms, value = "" }) => {
    return { client: holder, token, mode, permits, heldForMs: held_for_ms, value };
  });
  return { holders, waiters: r.waiters, limit: r.limit, delayedMs: r.delayed_ms, ...reserved(r) };
}

/** @internal Returns the property `reservation`, or no property if the lock is not reserved. */
export function reserved({ reservation: r }: Reserved): { reservation?: Reservation } {
  if (!r) return {};
  return { reservation: { handle: r.handle, client: r.client, remainingMs: r.remaining_ms, value: r.value ?? "" } };
}
