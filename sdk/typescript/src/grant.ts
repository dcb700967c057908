import type { AcquireRequest, Mode } from "./api.js";
import { now } from "./clock.js";
import { DeniedError, LostError } from "./errors.js";
import type { Lease } from "./lease.js";
import { type LockOptions, notify } from "./options.js";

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
  readonly mode: Mode;
  /** Aborts with a LostError when the grant ends. Its `aborted` and `throwIfAborted` read the clock, like `valid`. */
  readonly signal: AbortSignal;
  /** @internal */
  readonly request: AcquireRequest;
  /** @internal */
  deadline: number;
  readonly #limit: number; // the end of the maximum hold
  readonly #options: LockOptions;
  #suspect = false;
  readonly #lease: Lease;
  readonly #controller = new AbortController();
  #error?: LostError;
  #reported = false;

  /** @internal */
  constructor(lease: Lease, request: AcquireRequest, options: LockOptions, token: number, deadline: number) {
    this.name = request.name;
    this.token = token;
    this.fenced = request.tier === "strict";
    this.mode = options.mode ?? "exclusive";
    this.#limit = now() + (options.maxHoldMs ?? Infinity);
    this.#options = { ...options };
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
    return this.remainingAt(now());
  }

  /** @internal Reading the clock is a system call, so a lease reads it once for all its grants. */
  remainingAt(time: number): number {
    const left = Math.min(this.deadline, this.#limit) - time; // H3
    if (left <= 0) this.lose(this.#limit <= this.deadline ? "max_hold" : "deadline");
    return this.#error ? 0 : left;
  }

  /** @internal The time of the next warning or loss, unless a renewal succeeds. */
  get nextCheck(): number {
    return Math.min(this.deadline - (this.#suspect ? 0 : this.#lease.ttlMs / 2), this.#limit);
  }

  /** @internal Warns if less than half a TTL remains, once until a renewal succeeds. Returns whether that is so. */
  warn(time: number): boolean {
    const warned = this.#suspect;
    this.#suspect = this.deadline - this.#lease.ttlMs / 2 <= time;
    if (this.#suspect && !warned) notify(() => this.#options.onSuspect?.(this));
    return this.#suspect;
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
    this.#end("released"); // H10
    this.#lease.log("debug", `lock "${this.name}" released`);
    return this.#lease.release(this);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (!this.#reported) await this.release();
  }

  /** @internal */
  extend(deadline: number, time: number): void {
    if (this.remainingAt(time) > 0) this.deadline = Math.max(this.deadline, deadline); // H4
  }

  /** @internal */
  lose(reason: string): void {
    if (this.#error) return;
    const { message } = this.#end(reason);
    if (reason === "closed" && this.#lease.stopped.aborted) return;
    this.#lease.log("warn", message);
    void this.#lease.discard(this.request, this.token, this.#options.lockDelayMs);
  }

  #end(reason: string): LostError {
    const failure = reason === "deadline" ? this.#lease.failure : undefined;
    this.#error = new LostError(this.name, failure instanceof DeniedError ? "denied" : reason, failure);
    this.#lease.grants.delete(this);
    this.#controller.abort(this.#error);
    return this.#error;
  }
}
