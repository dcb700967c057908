import type { AcquireRequest } from "./api.js";
import { now } from "./clock.js";
import { DeniedError, LostError } from "./errors.js";
import type { Lease } from "./lease.js";

/**
 * One period of holding a lock. It is renewed until it is released or lost.
 *
 * `await using` releases it at the end of the scope. That throws LostError if the lock was lost, unless `check` or
 * `signal.throwIfAborted` has already thrown it.
 */
export class Grant implements AsyncDisposable {
  readonly name: string;
  /** The fencing token. It exceeds all earlier tokens of the lock if `fenced` is true, and is random otherwise. */
  readonly token: number;
  readonly fenced: boolean;
  /** Aborts with a LostError when the grant ends. Its `aborted` and `throwIfAborted` read the clock, like `valid`. */
  readonly signal: AbortSignal;
  /** @internal */
  readonly request: AcquireRequest;
  /** @internal */
  deadline: number;
  readonly #lease: Lease;
  readonly #controller = new AbortController();
  #error?: LostError;
  #reported = false;

  /** @internal */
  constructor(lease: Lease, request: AcquireRequest, token: number, deadline: number) {
    this.name = request.name;
    this.token = token;
    this.fenced = request.tier === "strict";
    this.request = request;
    this.deadline = deadline;
    this.#lease = lease;
    // After a blocked event loop or a suspend, application code runs before the timer that aborts the signal (H3).
    this.signal = Object.defineProperties(this.#controller.signal, {
      aborted: { get: () => !this.valid },
      throwIfAborted: { value: () => this.check() },
    });
  }

  /** The time for which the lock is held without another renewal; 0 once the grant has ended. */
  get remainingMs(): number {
    const left = this.deadline - now(); // H3
    if (left <= 0) this.lose("deadline");
    return this.#error ? 0 : left;
  }

  /** Whether the lock is still held. Once false, it stays false. */
  get valid(): boolean {
    return this.remainingMs > 0;
  }

  /** Throws LostError unless the lock is still held. */
  check(): void {
    if (this.valid) return;
    this.#reported = true;
    throw this.#error;
  }

  /**
   * Releases the lock, and returns whether the service confirmed it in this call. An unconfirmed release continues in
   * the background. Throws LostError if the lock was lost earlier.
   */
  async release(): Promise<boolean> {
    if (this.#error?.reason === "released") return false;
    this.check();
    this.#end("released"); // H9
    return this.#lease.release(this);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (!this.#reported) await this.release();
  }

  /** @internal */
  extend(deadline: number): void {
    if (this.valid) this.deadline = Math.max(this.deadline, deadline); // H4
  }

  /** @internal */
  lose(reason: string): void {
    if (this.#error) return;
    this.#end(reason);
    if (reason !== "closed") void this.#lease.discard(this.request, this.token, this.request.lock_delay_ms);
  }

  #end(reason: string): void {
    const failure = reason === "deadline" ? this.#lease.failure : undefined;
    this.#error = new LostError(this.name, failure instanceof DeniedError ? "denied" : reason, failure);
    this.#lease.grants.delete(this);
    this.#controller.abort(this.#error);
  }
}
