// The session that a client uses for new acquires.

import type { CallOptions } from "./call.js";
import { now } from "./clock.js";
import { type MortiseError, UnavailableError } from "./errors.js";
import { isTransient } from "./failures.js";
import type { Context } from "./lease.js";
import { Session } from "./session.js";
import { type Signals, sleep } from "./waiting.js";

/** A call of OpenSession, which concurrent acquires share. */
interface Opening extends CallOptions {
  waiters: number;
  ended: AbortSignal;
  /** The latest failure. */
  error?: unknown;
}

/** Opens the sessions of a client, one at a time. */
export class Sessions {
  readonly #context: Context;
  readonly #name: string;
  readonly #ttlMs: number;
  readonly #closed: AbortSignal;
  #session?: Session; // for new acquires
  #opening?: Opening;

  constructor(context: Context, name: string, ttlMs: number, closed: AbortSignal) {
    this.#context = context;
    this.#name = name;
    this.#ttlMs = ttlMs;
    this.#closed = closed;
  }

  /** Returns the session for new acquires, and opens one if necessary. */
  async usable({ until, signals }: { until: number; signals: Signals }): Promise<Session> {
    let error: unknown;
    for (;;) {
      for (const signal of signals) signal?.throwIfAborted();
      if (this.#session?.use()) return this.#session;
      if (error && !isTransient(error)) throw error;
      if (now() >= until) {
        const cause = (error as MortiseError | undefined) ?? new UnavailableError("OpenSession timed out");
        throw this.#context.transport.gateways.withProxyHint(cause);
      }
      if (!this.#opening || this.#opening.ended.aborted) this.#opening = this.#open();
      const opening = this.#opening;
      opening.waiters++;
      opening.waits = true;
      opening.until = Infinity;
      await sleep(until - now(), opening.ended, ...signals);
      // The call outlasts its waiters, or else acquires whose limit is below the time to connect would never succeed.
      opening.waits = --opening.waiters > 0;
      if (!opening.waits) opening.until = this.#context.transport.soon();
      error = opening.error;
    }
  }

  #open(): Opening {
    const done = new AbortController();
    const onFailure = (e: unknown) => (opening.error = e);
    const opening: Opening = { waiters: 0, ended: done.signal, waits: true, signals: [this.#closed], onFailure };
    const open = async () => {
      const body = () => ({ client: this.#name, ttl_ms: this.#ttlMs });
      const [response, sent] = await this.#context.transport.call("OpenSession", body, opening);
      this.#closed.throwIfAborted();
      this.#session = new Session(this.#context, this.#ttlMs, response.session_id, sent);
      this.#session.tick();
    };
    void open().catch(onFailure).finally(() => done.abort());
    return opening;
  }
}
