import { InvalidError } from "./errors.js";
import type { Grant } from "./grant.js";
import { refreshOnRead } from "./hold.js";
import { onAbort } from "./waiting.js";

/** Is like AbortSignal.any, but reads the signals whenever the result is read, so that they compare the clock. */
function firstOf(signals: AbortSignal[], onThrow: () => void): AbortSignal {
  const controller = new AbortController();
  const refresh = () => {
    const aborted = signals.find((signal) => signal.aborted);
    if (aborted) controller.abort(aborted.reason);
  };
  for (const signal of signals) onAbort([signal], () => controller.abort(signal.reason));
  return refreshOnRead(controller.signal, refresh, onThrow);
}

/**
 * The result of Client.lockAll. `await using` treats it like a Grant.
 *
 * It becomes invalid as soon as one of its grants does, and the other locks then stay held until it is released. It
 * stays invalid after a suspension; only the grants from `get` resume.
 */
export class Grants implements AsyncDisposable {
  /** Aborts with the LostError of the first grant that becomes invalid. Reading it compares the clock. */
  readonly signal: AbortSignal;
  readonly #grants: Grant[];
  readonly #loss = { reported: false };

  /** @internal */
  constructor(grants: Grant[]) {
    this.#grants = grants;
    const loss = this.#loss; // a listener that referred to `this` would hide abandoned grants from the collector
    const signals = grants.map((grant) => grant.signal);
    this.signal = firstOf(signals, () => (loss.reported = true));
  }

  /** Returns the grant of one lock, which has its own token. Throws InvalidError if lockAll did not get that name. */
  get(name: string): Grant {
    const grant = this.#grants.find((grant) => grant.name === name);
    if (!grant) throw new InvalidError(`lock "${name}" was not passed to lockAll`);
    return grant;
  }

  /** Whether all grants have been valid without interruption. */
  get valid(): boolean {
    return !this.signal.aborted;
  }

  /** The time for which all locks are held without another renewal; 0 unless `valid`. */
  get remainingMs(): number {
    return this.valid ? this.#grants.reduce((least, grant) => Math.min(least, grant.remainingMs), Infinity) : 0;
  }

  /** Throws LostError unless `valid`. */
  check(): void {
    this.signal.throwIfAborted();
  }

  /**
   * Releases all locks, and returns whether the service confirmed each. Throws LostError if a grant was not valid. If
   * the time of one has run out, the work under all was interrupted, so all end as lost and keep their lock-delay.
   */
  async release(): Promise<boolean> {
    const interruption = this.#grants.map(({ hold }) => hold.interruption()).find(Boolean);
    if (interruption) for (const { hold } of this.#grants) hold.lose(interruption);
    const releases = this.#grants.map((grant) => grant.release());
    await Promise.allSettled(releases); // a loss must not end the wait for the others
    return (await Promise.all(releases)).every(Boolean);
  }

  get [Symbol.asyncDispose](): () => Promise<void> {
    const scoped = this.#grants.some(({ hold }) => hold.scoped);
    if (!this.valid && !scoped) this.release().catch(() => {}); // as in Grant
    this.check();
    for (const { hold } of this.#grants) hold.scoped = true;
    return async () => {
      const reported = this.#loss.reported || this.#grants.some(({ hold }) => hold.reported);
      try {
        await this.release();
      } catch (e) {
        if (!reported) throw e;
      }
    };
  }
}
