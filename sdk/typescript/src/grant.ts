import type { Mode } from "./api.js";
import type { CallOptions } from "./call.js";
import { check, minHold } from "./checks.js";
import { now } from "./clock.js";
import { InvalidError, LostError } from "./errors.js";
import type { Hold } from "./hold.js";
import { disposeInBackground } from "./using.js";
import { keepAlive, sleep } from "./waiting.js";

/**
 * One period of holding a lock. It is renewed until it is released or lost.
 *
 * `await using` releases it at the end of the scope. That throws LostError if the lock was lost, unless `check` or
 * `signal.throwIfAborted` has already thrown it. With a grant that is not valid, the declaration itself throws
 * LostError, and releases nothing.
 */
export class Grant implements AsyncDisposable, Disposable {
  readonly name: string;
  /** The fencing token. It exceeds all earlier tokens of the lock if `fenced` is true, and is random otherwise. */
  readonly token: number;
  readonly fenced: boolean;
  readonly mode: Mode;
  readonly #hold: Hold;

  /** @internal */
  constructor(hold: Hold) {
    this.name = hold.name;
    this.token = hold.token;
    this.fenced = hold.request.tier === "strict";
    this.mode = hold.options.mode ?? "exclusive";
    this.#hold = hold;
  }

  /**
   * Aborts with a LostError when the grant becomes invalid. Reading it compares the clock, like `valid`. After a
   * resumption this is a new signal.
   */
  get signal(): AbortSignal {
    return this.#hold.signal;
  }

  /** The time for which the lock is held without another renewal; 0 unless the grant is valid. */
  get remainingMs(): number {
    return this.#hold.remainingAt(now());
  }

  /** Whether the lock is still held. Once false, it stays false, unless the grant is suspended and resumes. */
  get valid(): boolean {
    this.#hold.update(now());
    return !this.#hold.stopCause;
  }

  /** Whether the lease has run out, but the grant may still resume. See LockOptions.maxSuspendMs. */
  get suspended(): boolean {
    this.#hold.update(now());
    return !!this.#hold.suspension && this.#hold.stopCause?.reason !== "closed";
  }

  /** Throws LostError unless the lock is still held. */
  check(): void {
    if (this.valid) return;
    this.#hold.reported = true;
    throw this.#hold.stopCause!.error;
  }

  /** Resolves once the grant is not suspended. Rejects with LostError if it has ended, or as the signal aborts. */
  async resumed({ signal }: { signal?: AbortSignal } = {}): Promise<void> {
    while (this.suspended) {
      const ended = this.#hold.suspension!.signal;
      signal?.throwIfAborted();
      await sleep(Infinity, signal, ended);
    }
    this.check();
  }

  /**
   * Releases the lock, and returns whether the service confirmed it in this call. An unconfirmed release continues in
   * the background. Throws LostError if the grant was not valid.
   */
  release(): Promise<boolean> {
    return keepAlive(this.#hold.release());
  }

  /**
   * Makes the claimed reservation last for at least `ms` from now, up to seven days. Rejects with ReservationEndedError
   * if it is too late, or as `endReservation` does.
   */
  async extendReservation(ms: number): Promise<void> {
    check("ms", ms, minHold(1));
    return this.changeReservation(ms);
  }

  /**
   * Ends the claimed reservation, so that the release frees the lock. It is idempotent. Rejects with LostError unless
   * the grant is valid. After UnavailableError it may or may not take effect.
   */
  endReservation(): Promise<void> {
    return this.changeReservation(0);
  }

  /** @internal */
  async changeReservation(ms: number, options?: CallOptions): Promise<void> {
    if (!this.#hold.request.claim) throw new InvalidError(`the grant of "${this.name}" is not a reservation's claim`);
    this.check();
    if (await keepAlive(this.#hold.changeReservation(ms, options))) return;
    if (this.valid) this.#hold.lose("forced"); // only another party can end a hold within its lease
    this.check();
  }

  /**
   * Makes the grant's minimum hold end after `ms` from now, and returns whether it was still running. A job that has
   * failed passes 0, so that it can be retried. The grant may have ended, but the client must be open. Rejects with
   * UnavailableError after requestTimeoutMs.
   */
  async setMinHold(ms: number): Promise<boolean> {
    check("ms", ms, minHold(0));
    if (this.#hold.request.claim || !this.fenced) throw new InvalidError("a claim or a fast lock has no minimum hold");
    return keepAlive(this.#hold.setMinHold(ms));
  }

  /** `using` is like `await using`, but does not wait for the release. */
  get [Symbol.dispose](): () => void {
    return disposeInBackground(this, () => this.#hold.reported);
  }

  /**
   * `await using` reads this property where its scope begins. If the grant is not valid, it throws LostError and starts
   * the release, because no disposal will follow, and a suspended grant would resume without an owner.
   */
  get [Symbol.asyncDispose](): () => Promise<void> {
    if (!this.valid && !this.#hold.scoped) this.release().catch(() => {}); // check reports the loss
    this.check();
    return this.enter();
  }

  /** @internal */
  get hold(): Hold {
    return this.#hold;
  }

  /** @internal Begins a scope, which tells Client.close that work uses the lock. Returns the function that ends it. */
  enter(): () => Promise<void> {
    this.#hold.scoped = true;
    return async () => {
      const { reported } = this.#hold;
      try {
        await this.release();
      } catch (e) {
        if (!(reported && e instanceof LostError)) throw e;
      }
    };
  }
}
