// The options and results of reads.

import type { Mode, Responses } from "./api.js";

/** One hold of a lock. `token` is 0 in the fast tier. */
export interface Holder {
  client: string;
  token: number;
  mode: Mode;
  permits: number;
  heldForMs: number;
  value: string;
}

/** The state of a lock. `delayedMs` is the remaining lock-delay or minimum hold of an ended hold. */
export interface LockInfo {
  holders: Holder[];
  waiters: number;
  limit: number;
  delayedMs: number;
}

/** A lock in use. `client`, `token` and `heldForMs` describe its first hold; `mode` is undefined if it has none. */
export interface ListedLock {
  name: string;
  mode?: Mode;
  client: string;
  token: number;
  heldForMs: number;
  waiters: number;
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
  return { holders, waiters: r.waiters, limit: r.limit, delayedMs: r.delayed_ms };
}
