// What the callers of lockAny in one client share.

import { now } from "./clock.js";
import type { LockInfo } from "./reads.js";

/** The longest time for which guesses rely on what another guess has found. */
const memoryMs = 1000;
/** The number of entries up to which a roster is always read. */
const shortRoster = 32;

/** Keeps callers that arrive together from repeating each other's reads, and from choosing the same name. */
export class Guesses {
  /** The reads in flight. They never reject. */
  readonly reads = new Map<string, Promise<LockInfo | undefined>>();
  /** The names that a guess tries, or has won and still holds. */
  readonly taken = new Set<string>();
  private readonly foreign = new Set<string>();
  private foreignUntil = -Infinity;
  /** The pool whose roster has listed only the client's own names. */
  private own?: { pool: string; until: number };

  /** Records whether later guesses need the roster of a pool, from the names that the roster has not listed. */
  learnRoster(pool: string, names: string[], unlisted: string[]): void {
    const untaken = (list: string[]): number => list.filter((name) => !this.taken.has(name)).length;
    if (names.length - unlisted.length > shortRoster && untaken(unlisted) === untaken(names)) {
      this.own = { pool, until: now() + memoryMs };
    } else if (this.own?.pool === pool) {
      this.own = undefined;
    }
  }

  needsRoster(pool: string): boolean {
    return this.own?.pool !== pool || now() >= this.own.until;
  }

  /** Records the names that a sample has found foreign, and returns the known foreign names among `names`. */
  learnForeign(found: string[], names: string[]): string[] {
    if (now() >= this.foreignUntil) {
      this.foreign.clear();
      this.foreignUntil = now() + memoryMs;
    }
    for (const name of found) this.foreign.add(name);
    return names.filter((name) => this.foreign.has(name));
  }
}
