// The forms of `await using grant = await client.lock(name)` that lack an `await`. The runtime would reject each with a
// TypeError, and leave the lock held.

import { InvalidError, LostError } from "./errors.js";

/** @internal Begins the scope of a synchronous `using`, and returns the function that ends it. */
export function disposeInBackground(held: AsyncDisposable & { check(): void }, reported: () => boolean): () => void {
  const dispose = held[Symbol.asyncDispose];
  return () => {
    try {
      if (!reported()) held.check();
    } catch (e) {
      if (!(e instanceof LostError && e.reason === "released")) throw e;
    } finally {
      dispose().then(undefined, () => {}); // the scope has ended, so nobody can receive a later loss
    }
  };
}

const lockRemedy = "an acquire returns a promise; write `await using grant = await client.lock(name)`";
const refused = new WeakSet<Promise<unknown>>();

const refusal = (remedy: string) => ({
  get(this: Promise<unknown>): never {
    refused.add(this);
    this.catch(() => {}); // the declaration reports the error
    throw new InvalidError(remedy);
  },
});

/**
 * @internal Calls `prepare` at once, and the acquire that it returns in a microtask. If a `using` declaration takes
 * the promise itself before then, the declaration throws, and nothing is acquired.
 */
export function acquireIfAwaited<T>(prepare: () => () => Promise<T>, remedy = lockRemedy): Promise<T> {
  const result = new Promise<T>((resolve) => {
    const acquire = prepare();
    const start = (): Promise<T> => (refused.has(result) ? Promise.reject(new InvalidError(remedy)) : acquire());
    resolve(Promise.resolve().then(start));
  });
  return Object.defineProperty(result, Symbol.dispose, refusal(remedy)); // `await using` falls back to this symbol
}
