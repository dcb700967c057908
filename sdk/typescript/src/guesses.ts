// What the callers of lockAny in one client share.

import { now } from "./clock.js";
import type { LockInfo } from "./reads.js";

/** The longest time for which guesses avoid a name that another guess has found foreign. */
const foreignMemoryMs = 1000;

/** Keeps callers that arrive together from repeating each other's reads, and from choosing the same name. */
export class Guesses {
  /** The reads in flight. They never reject. */
  readonly reads = new Map<string, Promise<LockInfo | undefined>>();
  /** The names that a guess tries, or has won and still holds. */
  readonly taken = new Set<string>();
  private readonly foreign = new Set<string>();
  private foreignUntil = -Infinity;

  /** Records the names that a sample has found foreign, and returns the known foreign names among `names`. */
  learnForeign(found: string[], names: string[]): string[] {
    if (now() >= this.foreignUntil) {
      this.foreign.clear();
      this.foreignUntil = now() + foreignMemoryMs;
    }
    for (const name of found) this.foreign.add(name);
    return names.filter((name) => this.foreign.has(name));
  }
}
