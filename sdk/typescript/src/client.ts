import type { AcquireRequest, Fields, Mode, Responses, Tier } from "./api.js";
import { leaseEnd, now } from "./clock.js";
import { HeldError, InvalidError, MortiseError, UnavailableError } from "./errors.js";
import type { Grant } from "./grant.js";
import { Hold } from "./hold.js";
import { type Context, FastLease, type Lease } from "./lease.js";
import {
  callable,
  check,
  checkClientOptions,
  checkLockOptions,
  type ClientOptions,
  type LockOptions,
  logTo,
  withSuspension,
} from "./options.js";
import { runLeader, runScoped, type Work } from "./scope.js";
import { Session, sessionOver } from "./session.js";
import { hasReason, sleep, Transport } from "./transport.js";

const { setMaxListeners } = process.getBuiltinModule("node:events");
const { readFile } = process.getBuiltinModule("node:fs/promises");
const { hostname } = process.getBuiltinModule("node:os");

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
  signals: (AbortSignal | undefined)[];
}

/** Reports whether an acquire has ended in the service, and must start again under a new identity (H8). */
function mustRestart(e: unknown): boolean {
  return !(e instanceof UnavailableError) && hasReason(e, "HOLD_ENDED", "STALE_REQUEST", "CANCELLED");
}

/** A client of one cluster. It connects on first use. */
export class Client implements AsyncDisposable {
  readonly #context: Context;
  readonly #name: string;
  readonly #ttlMs: number;
  readonly #maxSuspendMs: number;
  #session?: Session; // for new acquires
  #opening?: Promise<void>; // lets concurrent acquires share a new session
  #closing?: Promise<void>;
  readonly #closed = new AbortController();
  readonly #openBounds = { until: 0, signals: [this.#closed.signal] }; // each waiting acquire prolongs the call

  constructor(options: ClientOptions) {
    checkClientOptions(options);
    const { name, ttlMs = 10_000 } = options;
    const log = logTo(options.logger);
    this.#name = name ?? `${hostname()}/${process.pid}`;
    this.#ttlMs = ttlMs;
    this.#maxSuspendMs = options.maxSuspendMs ?? 0;
    this.#context = { transport: new Transport(options, ttlMs, log), leases: new Set(), releases: new Set(), log };
    setMaxListeners(0, this.#closed.signal);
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
   *
   * A caller that stops awaiting the result, as with Promise.race, leaves the lock held. Use `signal` or `withLock`.
   */
  async lock(name: string, options: LockOptions = {}): Promise<Grant> {
    checkLockOptions(name, options);
    options = withSuspension(options, this.#maxSuspendMs);
    const { timeoutMs = Infinity, signal, mode, permits, limit, tier = "strict", ttlMs, value } = options;
    const fields = {
      ...{ name, mode, permits, limit, tier, value, poll: tier === "strict" && timeoutMs > 0 },
      ...{ ttl_ms: ttlMs, lock_delay_ms: options.lockDelayMs, min_hold_ms: options.minHoldMs },
      provisional: options.lockDelayMs || options.minHoldMs ? (true as const) : undefined,
    };
    const [started, signals] = [now(), [signal, this.#closed.signal]];
    const waitUntil = started + timeoutMs;
    const bounds = { waitUntil, until: Math.max(waitUntil + 1000, this.#context.transport.soon()), signals };
    for (;;) {
      for (const signal of signals) signal?.throwIfAborted();
      const lease = tier === "fast" ? new FastLease(this.#context, ttlMs ?? 8000) : await this.#usableSession(bounds);
      try {
        return await this.#acquire(lease, lease.admit(fields), options, bounds);
      } catch (e) {
        // A new session cannot help if the one that this call opened is already rejected.
        const reasons = lease instanceof Session && lease.opened < started ? sessionOver : ["SESSION_ENDED"];
        if (lease instanceof Session && hasReason(e, ...reasons)) lease.retired = true; // H8
        else if (e instanceof HeldError ? now() >= waitUntil : !mustRestart(e)) throw e;
      }
    }
  }

  /** Returns the session for new acquires, and opens one if necessary. */
  async #usableSession({ until, signals }: Bounds): Promise<Session> {
    const { transport } = this.#context;
    let error: MortiseError | undefined;
    let retryAt = 0;
    for (;;) {
      for (const signal of signals) signal?.throwIfAborted();
      if (this.#session?.use()) return this.#session;
      if (now() >= until) throw error ?? new UnavailableError("OpenSession timed out");
      if (now() < retryAt) {
        await sleep(100, signals[0]);
        continue;
      }
      this.#openBounds.until = Math.max(this.#openBounds.until, transport.soon(until));
      this.#opening ??= this.#openSession().finally(() => (this.#opening = undefined));
      try {
        await Promise.race([this.#opening, sleep(100, signals[0])]);
      } catch (e) {
        if (!(e instanceof MortiseError && transport.connected)) throw e;
        if (!(e instanceof UnavailableError || e.reason === "OVERLOADED")) throw e;
        [error, retryAt] = [e, now() + e.retryAfterMs];
      }
    }
  }

  async #openSession(): Promise<void> {
    const body = () => ({ client: this.#name, ttl_ms: this.#ttlMs });
    const [response, sent] = await this.#context.transport.call("OpenSession", body, this.#openBounds);
    this.#closed.signal.throwIfAborted();
    this.#session = new Session(this.#context, this.#ttlMs, response.session_id, sent);
    this.#session.tick();
  }

  /** Runs one acquire to its grant or its end. */
  async #acquire(lease: Lease, request: AcquireRequest, options: LockOptions, bounds: Bounds): Promise<Grant> {
    let block = false; // the next attempt waits at the gateway; any other shows at once whether the gateway works (H8)
    let token: number | undefined; // of the provisional grant that the next attempt confirms (H7)
    const body = () => {
      const wait = block ? Math.min(bounds.waitUntil - now(), this.#ttlMs / 3, 10_000) : 0;
      block = false;
      return lease.sign({ ...request, token, wait_ms: Math.max(Math.ceil(wait), Number(request.poll)) });
    };
    let pending = true; // the service may have a hold or wait that no Grant represents
    let staleUntil = Infinity;
    try {
      for (;;) {
        const [response, sent] = await this.#context.transport.call("Acquire", body, bounds);
        for (const signal of bounds.signals) signal?.throwIfAborted();
        lease.answered(request, response.tag);
        block = !response.granted && (!!response.queued || request.tier === "fast");
        if (response.granted && request.provisional && !token) {
          token = response.token;
          continue;
        }
        if (response.granted) {
          const deadline = leaseEnd(sent, response.lease_for_ms);
          if (deadline - now() <= lease.ttlMs / 3) {
            staleUntil = this.#context.transport.soon(staleUntil);
            if (now() < staleUntil) continue; // H7
            throw new UnavailableError("every grant arrived with too little of its lease left; raise ttlMs");
          }
          const hold = new Hold(lease, request, options, response.token, deadline);
          const grant = hold.grant();
          pending = false;
          lease.add(hold);
          // The token alone releases a fast lock.
          lease.log("debug", `lock "${grant.name}" granted` + (grant.fenced ? ` with token ${grant.token}` : ""));
          return grant;
        }
        if (block && now() < bounds.waitUntil) continue;
        pending = !!response.queued;
        if (!pending) lease.forget(request);
        throw new HeldError(request.name, response.holder, response.value ?? "");
      }
    } finally {
      if (pending) void lease.discard(request); // H9
    }
  }

  /**
   * Acquires a lock, calls `work`, and releases the lock once that has settled, whether or not the caller still waits.
   * The signal of `work` aborts when the grant becomes invalid or `options.signal` aborts.
   *
   * Settles as `work` did, or rejects as `lock` does. If `work` succeeds without the lock, it rejects with LostError.
   */
  async withLock<T>(name: string, work: Work<T>, options: LockOptions = {}): Promise<T> {
    check("work", work, callable);
    return runScoped(await this.lock(name, options), work, options.signal);
  }

  /**
   * Waits to become the leader of an election, and calls `lead` as `withLock` would.
   *
   * If the lock is lost, or `lead` resigns by releasing it, the client campaigns again. If a suspension has interrupted
   * `lead`, it is called again when the grant resumes. In these cases an error of `lead` is only logged. Otherwise
   * `campaign` releases the lock, and settles as `lead` did. It also rejects as `lock` does, which includes an abort
   * and `close`.
   */
  async campaign<T>(name: string, lead: Work<T>, options: LockOptions = {}): Promise<T> {
    check("lead", lead, callable);
    if (options.tier === "fast" || (options.mode ?? "exclusive") !== "exclusive") {
      throw new InvalidError("an election requires an exclusive lock of the strict tier");
    }
    for (;;) {
      const finished = await runLeader(await this.lock(name, options), lead, this.#context.log, options.signal);
      if (finished) return finished.result;
    }
  }

  /** Yields the leader of an election, or undefined, now and whenever it changes. */
  async *observe(name: string, options: ReadOptions = {}): AsyncGenerator<Holder | undefined, void> {
    for await (const { holders } of this.watch(name, options)) yield holders[0];
  }

  /** Returns the state of a lock. In the strict tier the read is linearizable. */
  async describe(name: string, options: ReadOptions & { tier?: Tier } = {}): Promise<LockInfo> {
    checkLockOptions(name, options);
    return lockInfo((await this.#call("Describe", { name, tier: options.tier ?? "strict" }, options.signal))[0]);
  }

  /** Yields the state of a strict lock now and whenever its holders change. Brief holds may be skipped. */
  async *watch(name: string, options: ReadOptions = {}): AsyncGenerator<LockInfo, never> {
    checkLockOptions(name, options);
    let query: Fields = { name };
    for (;;) {
      const [response] = await this.#call("Describe", query, options.signal, Infinity);
      if (response.version !== query.version) yield lockInfo(response);
      query = { name, version: response.version, wait_ms: 10_000 };
    }
  }

  /**
   * Yields the strict locks in use, in name order. The result is not a snapshot. If some shards are unreachable, it
   * yields the locks of the others and then throws UnavailableError.
   */
  async *list(prefix = "", options: ReadOptions = {}): AsyncGenerator<ListedLock, void> {
    check("prefix", prefix);
    const unreachable = new Set<number>();
    let pageToken = "";
    do {
      const [page] = await this.#call("List", { prefix, page_size: 1000, page_token: pageToken }, options.signal);
      for (const { name, mode, holder, token, held_for_ms, waiters } of page.locks) {
        yield { name, mode: mode || undefined, client: holder, token, heldForMs: held_for_ms, waiters };
      }
      for (const shard of page.unreachable_shards) unreachable.add(shard);
      pageToken = page.next_page_token;
    } while (pageToken);
    if (unreachable.size) throw new UnavailableError(`the list lacks the locks of shards ${[...unreachable]}`);
  }

  /** @internal Returns the signals of the client's grants of a strict lock. */
  signalsOf(name: string): AbortSignal[] {
    const holds = [...this.#context.leases].flatMap((lease) => [...lease.holds]);
    return holds.filter((hold) => hold.name === name && hold.request.tier === "strict").map((hold) => hold.signal);
  }

  #call<M extends keyof Responses>(method: M, fields: Fields, signal?: AbortSignal, until?: number) {
    return this.#context.transport.call(method, () => fields, { until, signals: [signal, this.#closed.signal] });
  }

  /**
   * Ends all grants and waits, and frees the locks. Those that take longer than requestTimeoutMs expire instead.
   *
   * The lock of a running `withLock`, `campaign` or `await using` scope stays held until that ends. `close` does not
   * wait for it.
   */
  close(): Promise<void> {
    if (this.#closing) return this.#closing;
    const { transport, leases, releases } = this.#context;
    let settle!: (cleanup: Promise<void>) => void;
    this.#closing = new Promise((resolve) => (settle = resolve)); // before any listener can call close again
    this.#closed.abort(new MortiseError("the client is closed"));
    const closes = [...leases].map((lease) => lease.close());
    settle(Promise.all([...closes, ...releases]).then(() => transport.close()));
    return this.#closing;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
