import { randomBytes } from "node:crypto";
import { readFile } from "node:fs/promises";
import { hostname } from "node:os";
import type { AcquireRequest, Fields, Mode, Responses, Tier } from "./api.js";
import { leaseEnd, now } from "./clock.js";
import { HeldError, InvalidError, MortiseError, UnavailableError } from "./errors.js";
import { Grant } from "./grant.js";
import { type Context, FastLease, type Lease, Session } from "./lease.js";
import { hasReason, sleep, Transport, type TransportOptions } from "./transport.js";

export type { Mode, Tier };

export interface ClientOptions extends TransportOptions {
  /** Shown to admins and waiters. Default: "hostname/pid". */
  name?: string;
  /** The lease of strict locks, 1,000 to 600,000. A crashed client's locks stay held for about this long. */
  ttlMs?: number;
}

export interface LockOptions {
  /**
   * How long to wait for a busy lock. 0 does not queue. The default waits without limit, also through an outage. If no
   * gateway responds, the call lasts at least requestTimeoutMs.
   */
  timeoutMs?: number;
  /** Cancels the acquire, which then rejects with the signal's reason. It has no effect on a returned grant. */
  signal?: AbortSignal;
  /** Default: "exclusive". */
  mode?: Mode;
  /** For mode "counted": the permits to take. Default: 1. */
  permits?: number;
  /** For mode "counted": the semaphore's capacity. */
  limit?: number;
  /** A "fast" lock is exclusive and not fenced, and can have two holders after a failover. Default: "strict". */
  tier?: Tier;
  /** The lease of a fast lock, 100 to 600,000. Default: 8,000. */
  ttlMs?: number;
  /** How long the lock stays unavailable if its lease is lost, at most 60,000. */
  lockDelayMs?: number;
  /** How long after the grant the lock stays unavailable, even if it is released. At most 3,600,000. */
  minHoldMs?: number;
  /** Up to 1,024 bytes that `describe` and HeldError show to other clients. */
  value?: string;
}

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

function lockInfo(r: Responses["Describe"]): LockInfo {
  const holders = r.holders.map(({ holder, token, mode, permits, held_for_ms, value = "" }) => {
    return { client: holder, token, mode, permits, heldForMs: held_for_ms, value };
  });
  return { holders, waiters: r.waiters, limit: r.limit, delayedMs: r.delayed_ms };
}

/** The bounds of one `lock` call: it waits for the lock up to `waitUntil`, and for a gateway up to `until`. */
interface Bounds {
  waitUntil: number;
  until: number;
  signal?: AbortSignal;
}

/** An acquire must start again in another session (H10). */
class Stalled extends Error {}

/** A client of one cluster. It connects on first use. */
export class Client implements AsyncDisposable {
  readonly #context: Context;
  readonly #name: string;
  readonly #ttlMs: number;
  #opening?: Promise<void>; // lets concurrent acquires share a new session
  #closing?: Promise<void>;
  #closed = false;

  constructor(options: ClientOptions) {
    const { name, ttlMs = 10_000 } = options;
    if (!(Number.isInteger(ttlMs) && ttlMs >= 1000 && ttlMs <= 600_000)) {
      throw new InvalidError(`ttlMs must be a whole number, 1000 to 600000 (is ${ttlMs})`);
    }
    this.#name = name ?? `${hostname()}/${process.pid}`;
    this.#ttlMs = ttlMs;
    this.#context = { transport: new Transport(options, ttlMs), leases: new Set() };
  }

  /**
   * Returns a client configured by the environment. `options` take precedence.
   *
   * MORTISE_HTTP_ENDPOINTS lists URLs, separated by commas; the default is port 7421 of 127.0.0.1. The other variables
   * are MORTISE_CA_FILE, MORTISE_CERT_FILE, MORTISE_KEY_FILE, MORTISE_CLUSTER_ID, and MORTISE_AUTH_TOKEN_FILE (read for
   * every request) or MORTISE_AUTH_TOKEN.
   */
  static fromEnv(options: Partial<ClientOptions> = {}): Client {
    const { env } = process;
    const local = env.MORTISE_CA_FILE || env.MORTISE_CERT_FILE ? "https://127.0.0.1:7421" : "http://127.0.0.1:7421";
    const tokenFile = env.MORTISE_AUTH_TOKEN_FILE;
    return new Client({
      endpoints: (env.MORTISE_HTTP_ENDPOINTS || local).split(/[\s,]+/).filter(Boolean),
      caFile: env.MORTISE_CA_FILE,
      certFile: env.MORTISE_CERT_FILE,
      keyFile: env.MORTISE_KEY_FILE,
      clusterId: env.MORTISE_CLUSTER_ID,
      token: tokenFile ? () => readFile(tokenFile, "utf8") : env.MORTISE_AUTH_TOKEN,
      ...options,
    });
  }

  /**
   * Acquires a lock. Locks are not reentrant.
   *
   * Rejects with HeldError if the lock was busy until the timeout. After any other failure the acquire is cancelled.
   */
  async lock(name: string, options: LockOptions = {}): Promise<Grant> {
    const { timeoutMs = Infinity, signal, mode, permits, limit, tier = "strict", ttlMs, value } = options;
    if (!(timeoutMs >= 0)) throw new InvalidError(`timeoutMs must be at least 0 (is ${timeoutMs})`);
    const fields = {
      ...{ name, mode, permits, limit, tier, value, poll: tier === "strict" && timeoutMs > 0 },
      ...{ ttl_ms: ttlMs, lock_delay_ms: options.lockDelayMs, min_hold_ms: options.minHoldMs },
    };
    const waitUntil = now() + timeoutMs;
    const bounds = { waitUntil, until: Math.max(waitUntil + 1000, this.#context.transport.soon()), signal };
    for (;;) {
      signal?.throwIfAborted();
      const request = { ...fields, request_id: randomBytes(16).toString("hex") }; // H7
      const lease =
        tier === "fast" ? new FastLease(this.#context, ttlMs ?? 8000) : await this.#sessionFor(request, bounds);
      try {
        return await this.#acquire(lease, request, bounds);
      } catch (e) {
        if (e instanceof Stalled) continue;
        if (lease instanceof Session && hasReason(e, "SESSION_ENDED")) lease.retired = true; // H10
        else if (e instanceof HeldError ? now() >= waitUntil : !hasReason(e, "HOLD_ENDED")) throw e;
      }
    }
  }

  /** Returns a session that has admitted the request. */
  async #sessionFor(request: AcquireRequest, { until, signal }: Bounds): Promise<Session> {
    const { transport, leases } = this.#context;
    let error = new UnavailableError("OpenSession timed out");
    for (;;) {
      signal?.throwIfAborted();
      this.#checkOpen();
      for (const lease of leases) if (lease instanceof Session && lease.admit(request)) return lease;
      if (now() >= until) throw error;
      this.#opening ??= this.#openSession().finally(() => (this.#opening = undefined));
      try {
        await Promise.race([this.#opening, sleep(100, signal)]);
      } catch (e) {
        if (!(e instanceof UnavailableError && transport.connected)) throw e;
        error = e;
      }
    }
  }

  async #openSession(): Promise<void> {
    const body = () => this.#whileOpen({ client: this.#name, ttl_ms: this.#ttlMs });
    const [response, sent] = await this.#context.transport.call("OpenSession", body);
    this.#checkOpen();
    new Session(this.#context, this.#ttlMs, response.session_id, sent).tick();
  }

  /** Runs one request ID to its grant or its end. */
  async #acquire(lease: Lease, request: AcquireRequest, bounds: Bounds): Promise<Grant> {
    let queued = false; // the acquire has a position to lose
    const body = () => {
      if (lease instanceof Session && lease.stalled && !queued) throw new Stalled();
      const wait = Math.min(bounds.waitUntil - now(), this.#ttlMs / 2, 10_000);
      return this.#whileOpen(lease.sign({ ...request, wait_ms: Math.max(Math.ceil(wait), Number(request.poll)) }));
    };
    let pending = true; // the service may have a hold or wait that no Grant represents
    let staleUntil = Infinity;
    try {
      for (;;) {
        const [response, sent] = await this.#context.transport.call("Acquire", body, bounds);
        bounds.signal?.throwIfAborted();
        this.#checkOpen();
        queued = !response.granted && !!response.queued;
        if (response.granted) {
          if (lease.stopped.aborted) throw new MortiseError("the session has ended", "SESSION_ENDED");
          const deadline = leaseEnd(sent, response.lease_for_ms);
          if (deadline - now() <= lease.ttlMs / 3) {
            staleUntil = this.#context.transport.soon(staleUntil);
            if (now() < staleUntil) continue; // H6
            throw new UnavailableError("every grant arrived with too little of its lease left; raise ttlMs");
          }
          const grant = new Grant(lease, request, response.token, deadline);
          pending = false;
          lease.add(grant);
          return grant;
        }
        if (queued && now() < bounds.waitUntil) continue;
        pending = queued;
        if (!pending) lease.forget(request);
        throw new HeldError(request.name, response.holder, response.value ?? "");
      }
    } finally {
      if (pending) void lease.discard(request); // H8
    }
  }

  /** Returns the state of a lock. In the strict tier the read is linearizable. */
  async describe(name: string, options: { tier?: Tier; signal?: AbortSignal } = {}): Promise<LockInfo> {
    const body = () => this.#whileOpen({ name, tier: options.tier ?? "strict" });
    return lockInfo((await this.#context.transport.call("Describe", body, { signal: options.signal }))[0]);
  }

  /** Yields the state of a strict lock now and whenever its holders change. Brief holds may be skipped. */
  async *watch(name: string, { signal }: { signal?: AbortSignal } = {}): AsyncGenerator<LockInfo, never> {
    let query: Fields = { name };
    for (;;) {
      const body = () => this.#whileOpen(query);
      const [response] = await this.#context.transport.call("Describe", body, { until: Infinity, signal });
      if (response.version !== query.version) yield lockInfo(response);
      query = { name, version: response.version, wait_ms: 10_000 };
    }
  }

  #checkOpen(): void {
    if (this.#closed) throw new MortiseError("the client is closed");
  }

  #whileOpen(fields: Fields): Fields {
    this.#checkOpen();
    return fields;
  }

  /** Ends all grants and waits. Locks that cannot be released within requestTimeoutMs expire instead. */
  close(): Promise<void> {
    const { transport, leases } = this.#context;
    this.#closed = true;
    return (this.#closing ??= Promise.all([...leases].map((lease) => lease.close())).then(() => transport.close()));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
