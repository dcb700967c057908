import { type Bounds, handOver, type Locker, releaseWithin } from "./acquiring.js";
import type { AcquireRequest, Fields, Method, ReservationFields, Responses, Tier } from "./api.js";
import type { CallOptions } from "./call.js";
import { check, minHold, whole } from "./checks.js";
import { leaseEnd, now } from "./clock.js";
import { HeldError, InvalidError, MortiseError, ReservationEndedError, UnavailableError } from "./errors.js";
import { backoff, period } from "./failover.js";
import { hasReason, isTransient } from "./failures.js";
import { Grant } from "./grant.js";
import { Grants, grantsOf } from "./grants.js";
import { Hold } from "./hold.js";
import { type Hook, Observation } from "./hook.js";
import { booleanVariable, tokenFromFile, variable } from "./input.js";
import { type Context, FastLease, type Lease } from "./lease.js";
import { Leases } from "./leases.js";
import { lockAll, maxLockAllNames } from "./lock-all.js";
import { PoolCall } from "./lock-any.js";
import {
  checkConnectOptions,
  checkExclusiveOptions,
  checkLockOptions,
  checkReserveOptions,
  checkUnreserveOptions,
  type LockOptions,
  withSuspension,
} from "./lock-options.js";
import { checkClientOptions, type ClientOptions, logTo } from "./options.js";
import { type Holder, type ListedLock, type LockInfo, lockInfo, type ReadOptions, reserved } from "./reads.js";
import { formatHandle, newKey, parseHandle } from "./reservations.js";
import { checkWork, type PartitionWork, runLeader, runScoped, type Work } from "./scope.js";
import { Session, sessionOver, sessionReplaceable } from "./session.js";
import { Sessions } from "./sessions.js";
import { maxFindNames, maxNameBytes, nameRule, nameSet } from "./sets.js";
import { maxPartitions, membersSuffix, share } from "./share.js";
import { Transport } from "./transport.js";
import { startInTurn, turn } from "./turns.js";
import { acquireIfAwaited } from "./using.js";
import { keepAlive, readWaitMs, sleep } from "./waiting.js";

const { AsyncResource } = process.getBuiltinModule("node:async_hooks");
const { hostname } = process.getBuiltinModule("node:os");

/** How long a wait behind a hold of its own client stays silent, because tasks that take turns are normal. */
const nestingWarningMs = 5000;

const reserveRemedy =
  "reserve returns a handle, which is not disposable; write `const handle = await client.reserve(...)`, " +
  "and then `await using grant = await client.claim(handle)` where the work runs";

type Options = LockOptions & ReservationFields;

function heldError(name: string, response: Responses["Acquire"] & { granted: false }): HeldError {
  return new HeldError(name, response.holder, response.value ?? "", reserved(response).reservation, response.paused);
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
  readonly #hook?: Hook;
  readonly #sessions: Sessions;
  #closing?: Promise<void>;
  readonly #closed = new AbortController();
  readonly #acquiring = new Set<Promise<unknown>>(); // the running acquiring calls
  readonly #locker: Locker = {
    lock: async (name, options, bounds) => {
      await turn(bounds.until);
      const until = bounds.waits ? bounds.until : this.#context.transport.soon(bounds.until);
      return this.#lock(name, withSuspension(options, this.#maxSuspendMs), { ...bounds, until });
    },
    findFree: async (request, waitMs, bounds) => {
      // A gateway may have too many blocking calls, so a retry waits only 1 ms. With 0, a silent shard would fail it.
      const onFailure = (error?: MortiseError) => error && (waitMs = Math.min(waitMs, 1));
      return (await this.#read("FindFree", request, undefined, { ...bounds, waitMs: () => waitMs, onFailure }))[0];
    },
  };

  constructor(options: ClientOptions) {
    checkClientOptions(options);
    const { name, ttlMs = 10_000 } = options;
    const log = logTo(options.logger);
    this.#name = name ?? `${hostname()}/${process.pid}`;
    this.#ttlMs = ttlMs;
    this.#hook = options.hook;
    this.#maxSuspendMs = options.maxSuspendMs ?? 0;
    this.#context = { transport: new Transport(options, ttlMs, log), leases: new Leases(), releases: new Set(), log };
    this.#sessions = new Sessions(this.#context, this.#name, ttlMs, this.#closed.signal);
  }

  /**
   * Returns a client configured by the environment. `options` take precedence.
   *
   * MORTISE_HTTP_ENDPOINTS lists URLs, separated by commas; the default is port 7421 of 127.0.0.1. The other variables
   * are MORTISE_CA_FILE, MORTISE_CERT_FILE, MORTISE_KEY_FILE, MORTISE_CLUSTER_ID, MORTISE_ALLOW_PLAINTEXT_TOKEN, and
   * MORTISE_AUTH_TOKEN_FILE (read for every new connection) or MORTISE_AUTH_TOKEN.
   */
  static fromEnv(options: Partial<ClientOptions> = {}): Client {
    const [caFile, certFile] = [variable("MORTISE_CA_FILE"), variable("MORTISE_CERT_FILE")];
    const local = caFile || certFile ? "https://127.0.0.1:7421" : "http://127.0.0.1:7421";
    const tokenFile = variable("MORTISE_AUTH_TOKEN_FILE");
    const cancelsCertificate = Object.hasOwn(options, "certFile") && !options.certFile;
    return new Client({
      endpoints: (variable("MORTISE_HTTP_ENDPOINTS") ?? local).split(/[\s,]+/).filter(Boolean),
      caFile,
      certFile,
      keyFile: cancelsCertificate ? undefined : variable("MORTISE_KEY_FILE"),
      clusterId: variable("MORTISE_CLUSTER_ID"),
      token: tokenFile ? tokenFromFile(tokenFile) : variable("MORTISE_AUTH_TOKEN"),
      allowPlaintextToken: booleanVariable("MORTISE_ALLOW_PLAINTEXT_TOKEN"),
      ...options,
    });
  }

  /**
   * Waits until a gateway has accepted the client's credentials. It is optional: call it at startup to find wrong
   * settings, and to connect ahead of the first lock. It rejects with DeniedError, or with UnavailableError and the
   * cause after `timeoutMs`, which is unlimited by default. The client stays usable either way.
   */
  async connect(options: ReadOptions & { timeoutMs?: number } = {}): Promise<void> {
    checkConnectOptions(options);
    const until = now() + (options.timeoutMs ?? Infinity);
    // No shard knows a session before its first acquire, so this one needs no close. It has the shortest TTL, because
    // a quota may limit the TTL, and counts the session until it expires.
    await this.#read("OpenSession", { client: this.#name, ttl_ms: 1000 }, options.signal, { until, waits: true });
  }

  /**
   * Acquires a lock. Locks are not reentrant: the call also waits for this client's holds, and warns if that lasts.
   *
   * At the timeout it rejects with HeldError if the service has said that the lock is busy, with QuotaError if a quota
   * or an overload has delayed it, and otherwise with UnavailableError. After any failure the acquire is cancelled
   * in the background.
   *
   * A caller that stops awaiting the result, as with Promise.race, leaves the lock held. Use `signal` or `withLock`.
   */
  lock(name: string, options: LockOptions = {}): Promise<Grant> {
    return acquireIfAwaited(() => {
      checkLockOptions(name, options);
      options = withSuspension(options, this.#maxSuspendMs);
      return () => this.#bounded(options, async (b) => this.#handOver(b, await this.#lock(name, options, b)));
    });
  }

  /** Is like `lock`, for a scope, which marks the start of its work itself. */
  #lockUnused(name: string, options: LockOptions): Promise<Grant> {
    checkLockOptions(name, options);
    options = withSuspension(options, this.#maxSuspendMs);
    return this.#bounded(options, (bounds) => this.#lock(name, options, bounds));
  }

  async #handOver<G extends Grant | Grants>(bounds: Bounds, held: G): Promise<G> {
    const grants = grantsOf(held);
    try {
      handOver(bounds, grants);
      return held;
    } catch (e) {
      await releaseWithin(bounds, grants);
      throw e;
    }
  }

  /**
   * Acquires exclusive locks on all names, or on none. Free names cost a few round trips together. It waits for one
   * name at a time, in the order of their UTF-8 bytes like every Mortise SDK, so concurrent calls neither deadlock nor
   * starve. There must be 1 to 100,000 distinct names. `timeoutMs` limits the whole call, and the other options apply
   * to each lock.
   *
   * Other clients see the first locks held while it waits for the rest. If an acquire fails, or one of the first locks
   * is lost meanwhile, it frees the others, without a minimum hold or a lock-delay, and rejects with that error. A
   * full quota of holds fails a call with several names, whereas `lock` waits for room.
   */
  lockAll(names: readonly string[], options: LockOptions = {}): Promise<Grants> {
    return acquireIfAwaited(() => {
      const sorted = nameSet(names, maxLockAllNames);
      checkLockOptions(sorted[0], options);
      if ((options.mode ?? "exclusive") !== "exclusive") throw new InvalidError("lockAll takes only exclusive locks");
      options = withSuspension(options, this.#maxSuspendMs);
      const acquire = async (bounds: Bounds) => new Grants(await lockAll(this.#locker, sorted, options, bounds));
      return () => this.#bounded(options, async (bounds) => this.#handOver(bounds, await acquire(bounds)));
    });
  }

  /**
   * Acquires an exclusive lock of the strict tier on a random free one of 1 to 1,000 distinct names. `grant.name` tells
   * which. Callers with equal sets of names are served in arrival order, in any SDK. A try rejects with HeldError as
   * soon as no name is free. Other errors are as for `lock`, but a full quota of holds rejects with QuotaError.
   *
   * The callers queue at one further lock, whose name begins with the first name in byte order. A grant that the call
   * does not return leaves no minimum hold and no lock-delay.
   */
  lockAny(names: readonly string[], options: LockOptions = {}): Promise<Grant> {
    return acquireIfAwaited(() => {
      const call = this.#poolCall("lockAny", names, 1, options);
      return () => this.#bounded(options, async (bounds) => this.#handOver(bounds, (await call.lock(bounds))[0]));
    });
  }

  /** Is like `withLock`, but acquires the lock as `lockAny` does. */
  async withLockAny<T>(names: readonly string[], work: Work<T>, options: LockOptions = {}): Promise<T> {
    checkWork("work", work);
    const call = this.#poolCall("lockAny", names, 1, options);
    const [grant] = await this.#bounded(options, (bounds) => call.lock(bounds));
    return runScoped(grant, work, options.signal);
  }

  /**
   * Is like `lockAny` for `count` of the names. It takes them together, and holds none of them while it waits, so it
   * cannot deadlock as nested calls of `lockAny` can. Iterate over the result to learn the names.
   */
  lockSome(names: readonly string[], count: number, options: LockOptions = {}): Promise<Grants> {
    return acquireIfAwaited(() => {
      const call = this.#poolCall("lockSome", names, count, options);
      return () => this.#bounded(options, async (b) => this.#handOver(b, new Grants(await call.lock(b))));
    });
  }

  /** Is like `withLock`, but acquires the locks as `lockSome` does. */
  async withLockSome<T>(
    names: readonly string[],
    count: number,
    work: Work<T, Grants>,
    options: LockOptions = {},
  ): Promise<T> {
    checkWork("work", work);
    const call = this.#poolCall("lockSome", names, count, options);
    return runScoped(new Grants(await this.#bounded(options, (bounds) => call.lock(bounds))), work, options.signal);
  }

  #poolCall(method: string, names: readonly string[], count: number, options: LockOptions): PoolCall {
    const sorted = nameSet(names, maxFindNames);
    check("count", count, whole(1, sorted.length));
    checkExclusiveOptions(method, options);
    return new PoolCall(this.#locker, sorted, count, withSuspension(options, this.#maxSuspendMs));
  }

  /**
   * Waits for a lock as `lock` does, reserves it for up to seven days, and returns the handle for `claim`. The
   * reservation outlives this process. The handle is ASCII, works in every SDK, and is not a secret. If the timeout
   * passes or the signal aborts after the lock has been reserved, the call returns the handle at once. Other clients
   * see `value` in the Reservation.
   */
  reserve(
    name: string,
    ms: number,
    options: Pick<LockOptions, "timeoutMs" | "signal" | "value"> = {},
  ): Promise<string> {
    return acquireIfAwaited(() => {
      check("name", name);
      check("ms", ms, minHold(1));
      checkReserveOptions(options);
      return () => this.#reserve(name, ms, options);
    }, reserveRemedy);
  }

  #reserve(name: string, ms: number, options: LockOptions): Promise<string> {
    const reserving = { minHoldMs: ms, value: options.value, reservation_key: newKey() };
    return this.#bounded(options, async (bounds) => {
      const grant = await this.#handOver(bounds, await this.#lock(name, reserving, bounds));
      await releaseWithin(bounds, [grant]); // the reservation outlasts this hold
      return formatHandle(name, grant.token, reserving.reservation_key);
    });
  }

  /**
   * Acquires a reserved lock, waiting only for other claims. The reservation continues after the grant. The lock must
   * be exclusive and strict, without a lock-delay or minimum hold. Rejects with ReservationEndedError, InvalidError for
   * a malformed handle, DeniedError for that of another identity, or as `lock` does. If the reservation has expired by
   * the release, the client logs a warning.
   */
  claim(handle: string, options: LockOptions = {}): Promise<Grant> {
    return acquireIfAwaited(() => {
      const [name, fields] = parseHandle(handle);
      checkLockOptions(name, options);
      const claiming = { ...withSuspension(options, this.#maxSuspendMs), ...fields };
      return () => this.#bounded(claiming, (bounds) => this.#lock(name, claiming, bounds));
    });
  }

  /** Is like `withLock`, but acquires the lock as `claim` does. */
  async withClaim<T>(handle: string, work: Work<T>, options: LockOptions = {}): Promise<T> {
    checkWork("work", work);
    return runScoped(await this.claim(handle, options), work, options.signal);
  }

  /**
   * Ends a reservation, which frees its lock, and returns whether the reservation was still running. It claims the
   * reservation briefly, so it waits for a running claim instead of interrupting it. It rejects as `claim` and
   * `Grant.endReservation` do, but never with ReservationEndedError.
   */
  async unreserve(handle: string, options: Pick<LockOptions, "timeoutMs" | "signal"> = {}): Promise<boolean> {
    const [name, fields] = parseHandle(handle);
    checkUnreserveOptions(options);
    return this.#bounded(options, async (bounds) => {
      const grant = await this.#lock(name, fields, bounds).catch((e) => {
        if (!(e instanceof ReservationEndedError)) throw e;
      });
      if (!grant) return false;
      try {
        const until = this.#context.transport.soon(bounds.until);
        await grant.changeReservation(0, { until, signals: bounds.signals });
        return true;
      } finally {
        await releaseWithin(bounds, [grant]);
      }
    });
  }

  /** Runs an acquiring call with the bounds that its options set. */
  #bounded<T>({ timeoutMs = Infinity, signal }: LockOptions, run: (bounds: Bounds) => Promise<T>): Promise<T> {
    const waits = timeoutMs > 0;
    const until = waits ? now() + timeoutMs : this.#context.transport.soon();
    if (this.#hook) run = AsyncResource.bind(run); // a later turn has the async context of another caller
    const call = startInTurn(() => run({ until, waits, signals: [signal, this.#closed.signal] }), until);
    this.#acquiring.add(call);
    return keepAlive(call).finally(() => this.#acquiring.delete(call));
  }

  /** Acquires one lock, and reports that to the hook. */
  #lock(name: string, options: Options, bounds: Bounds): Promise<Grant> {
    if (!this.#hook) return this.#lockInAnyLease(name, options, bounds);
    const { mode = "exclusive", tier = "strict" } = options;
    const observation = new Observation(this.#hook, { name, mode, tier, wait: bounds.waits });
    return this.#lockInAnyLease(name, options, bounds, observation).catch((e) => {
      observation.report("acquired", 0, now() - observation.startedAt, e);
      throw e;
    });
  }

  /** Starts acquires until one is granted, or fails for good. */
  async #lockInAnyLease(name: string, options: Options, bounds: Bounds, observation?: Observation): Promise<Grant> {
    const { mode, permits, limit, tier = "strict", ttlMs, value, reservation_key, claim } = options;
    const fields: AcquireRequest = {
      name,
      mode,
      permits,
      limit,
      tier,
      value,
      reservation_key,
      claim,
      poll: tier === "strict" && bounds.waits && !claim,
      ttl_ms: ttlMs,
      lock_delay_ms: options.lockDelayMs,
      min_hold_ms: options.minHoldMs,
      provisional: options.lockDelayMs || options.minHoldMs ? true : undefined,
    };
    const started = now();
    let held: HeldError | undefined;
    let checkNestingAt = bounds.waits ? started + nestingWarningMs : Infinity;
    const onBusy = (error: HeldError) => {
      if (bounds.waits && !held) observation?.report("queued", error.holder);
      held = error;
      if (now() < checkNestingAt) return;
      checkNestingAt = Infinity;
      const [oldest] = this.#context.leases.holdsOf(name, tier);
      if (oldest?.grantedAt <= started) oldest.warnOfNesting();
    };
    for (let tries = 0; ; tries++) {
      for (const signal of bounds.signals) signal?.throwIfAborted();
      let lease: Lease | undefined;
      try {
        if (tier === "fast") lease = new FastLease(this.#context, ttlMs ?? 8000);
        else lease = await this.#sessions.usable(bounds);
        return await this.#acquire(lease, lease.admit(fields), options, bounds, onBusy, observation);
      } catch (e) {
        // A new session cannot help if the one that this call opened is already rejected.
        const reasons = lease instanceof Session && lease.opened < started ? sessionOver : sessionReplaceable;
        if (lease instanceof Session && hasReason(e, ...reasons)) {
          lease.retired = true; // H8
        } else if (bounds.waits && (e instanceof HeldError || isTransient(e))) {
          if (now() >= bounds.until) throw held ?? e;
          if (e !== held) this.#context.transport.warnOfWait((e as MortiseError).message);
          else if (claim) await sleep(Math.min(backoff(tries), bounds.until - now()), ...bounds.signals); // H8
        } else if (!mustRestart(e)) {
          throw e;
        }
      }
    }
  }

  /** Runs one acquire to its grant or its end. `onBusy` is called whenever the service reports the lock as busy. */
  async #acquire(
    lease: Lease,
    request: AcquireRequest,
    options: LockOptions,
    bounds: Bounds,
    onBusy: (error: HeldError) => void,
    observation?: Observation,
  ): Promise<Grant> {
    const maxWaitMs = Math.ceil(period(this.#ttlMs) / 3);
    const wait_ms = request.poll ? maxWaitMs : undefined;
    const linesUp = request.tier === "fast" && bounds.waits;
    let justBusy = false; // no attempt has followed a final response that the acquire must keep waiting
    let token: number | undefined; // of the provisional grant that the next attempt confirms (H7)
    let unrejected = 0; // the acquire may exist while it has such attempts
    let abandoned = false;
    let unanswered: Promise<boolean> | undefined; // see CallOptions.onUnanswered
    const body = () => {
      justBusy = false;
      const fields = lease.attempt(request); // if it throws, there is no attempt to count
      return { token, wait_ms, first_attempt: unrejected++ === 0 || undefined, ...fields };
    };
    const callOptions: CallOptions = {
      tier: request.tier,
      isTry: !bounds.waits,
      isNew: () => unrejected === 0,
      // A fast wait gets no interim reply, so it blocks only at a gateway that has just responded. 1 joins the line.
      waitMs: () => (linesUp ? Math.max(justBusy ? Math.min(Math.ceil(bounds.until - now()), maxWaitMs) : 0, 1) : 0),
      continuesWait: () => justBusy && request.poll,
      onQueued: (response) => {
        lease.answered(request, response.tag);
        if (!response.granted) onBusy(heldError(request.name, response));
      },
      onFailure: (_, withoutEffect) => {
        if (withoutEffect && --unrejected === 0) lease.rejected(request);
      },
      onUnanswered: (mayHaveEffect) => {
        if (unrejected === 1) unanswered = mayHaveEffect;
      },
      onLateResult: (response) => {
        // An earlier release may have overtaken the attempt.
        if (abandoned && request.tier === "fast" && (!response || response.granted)) void lease.discard(request);
      },
      ...bounds,
    };
    let pending = true; // the service may have a hold or wait that no Grant represents
    let staleUntil = Infinity;
    try {
      for (;;) {
        const [response, sent] = await this.#context.transport.call("Acquire", body, callOptions);
        for (const signal of bounds.signals) signal?.throwIfAborted();
        lease.answered(request, response.tag);
        justBusy = !response.granted && (!!response.queued || request.tier === "fast");
        if (response.granted && request.provisional && !token) {
          token = response.token;
          lease.confirming(request);
          continue;
        }
        if (response.granted) {
          const deadline = leaseEnd(sent, response.lease_for_ms);
          if (deadline - now() <= lease.ttlMs / 3) {
            staleUntil = this.#context.transport.soon(staleUntil);
            if (now() < staleUntil) continue; // H7
            throw new UnavailableError("every grant arrived with too little of its lease left; raise ttlMs");
          }
          this.#context.leases.checkCapacity(request.tier, lease.ttlMs);
          const hold = new Hold(lease, request, options, response.token, deadline, Grant, observation);
          if (request.claim) hold.reservedUntil = now() + (response.reservation?.remaining_ms ?? 0);
          const grant = hold.grant();
          pending = false;
          observation?.report("acquired", grant.fenced ? grant.token : 0, now() - observation.startedAt);
          lease.add(hold);
          // The token alone releases a fast lock.
          lease.log("debug", `lock "${grant.name}" granted` + (grant.fenced ? ` with token ${grant.token}` : ""));
          return grant;
        }
        const held = heldError(request.name, response);
        onBusy(held);
        if (justBusy && bounds.waits && now() < bounds.until) continue;
        pending = !!response.queued;
        if (!pending) lease.forget(request);
        throw held;
      }
    } catch (e) {
      abandoned = true;
      throw e;
    } finally {
      if (unrejected === 0) lease.forget(request);
      else if (unanswered && lease instanceof Session) void lease.cancelAfterReply(request, unanswered);
      else if (pending) void lease.discard(request); // H9
    }
  }

  /**
   * Acquires a lock, calls `work`, and releases the lock once that has settled, whether or not the caller still waits.
   * The signal of `work` aborts when the grant becomes invalid or `options.signal` aborts.
   *
   * Settles as `work` did, or rejects as `lock` does. It rejects with LostError if `work` succeeds without the lock,
   * or fails with the AbortError of the loss.
   */
  async withLock<T>(name: string, work: Work<T>, options: LockOptions = {}): Promise<T> {
    checkWork("work", work);
    return runScoped(await this.#lockUnused(name, options), work, options.signal);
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
    checkWork("lead", lead);
    checkExclusiveOptions("an election", options);
    for (;;) {
      const grant = await this.#lockUnused(name, options);
      const finished = await runLeader(grant, lead, this.#context.log, options.signal);
      if (finished) return finished.result;
    }
  }

  /**
   * Joins a group of workers, in any SDK, and calls `work` for each partition that this worker owns, as `campaign`
   * would. Partition `i` is the lock `group/i`. There must be 1 to 10,000 partitions, and at most 1,000 workers get a
   * share. The shares differ by at most one, and a join or an exit moves only the share of that worker. The client
   * needs the verbs acquire and read for the group's names.
   *
   * When a partition is to move, the signal of `work` aborts with a MortiseError whose reason is "REBALANCED". The
   * grant stays valid, and the partition moves only after `work` has settled or the grant is lost. `timeoutMs` limits
   * each wait to join, and the other options apply to the lock of each partition. A worker waits as a spare while the
   * group runs with another number of partitions.
   *
   * If `work` fails, its error is logged, and it is called again with the same grant after 1 to 30 s. If it has failed
   * three times in a row for each of the worker's partitions, the call rejects with the last error. It resolves as a
   * `work` that resolves before its signal has aborted. It also rejects as `campaign` does, which includes an abort and
   * `close`. In each case it first stops every `work`, waits for it, and releases its lock.
   */
  async share<T>(group: string, partitions: number, work: PartitionWork<T>, options: LockOptions = {}): Promise<T> {
    check("group", group, nameRule(maxNameBytes - membersSuffix.length));
    check("partitions", partitions, whole(1, maxPartitions));
    checkWork("work", work);
    checkExclusiveOptions("share", options);
    return share({
      group,
      partitions,
      work,
      options: withSuspension(options, this.#maxSuspendMs),
      closed: this.#closed.signal,
      log: this.#context.log,
      lock: this.#lockUnused.bind(this),
      watch: this.watch.bind(this),
      findFree: this.#locker.findFree,
    });
  }

  /** Yields the leader of an election, or undefined, now and whenever it changes. */
  async *observe(name: string, options: ReadOptions = {}): AsyncGenerator<Holder | undefined, void> {
    let previous: number | undefined;
    for await (const { holders } of this.watch(name, options)) {
      const token = holders[0]?.token ?? 0;
      if (token !== previous) yield holders[0];
      previous = token;
    }
  }

  /** Returns the state of a lock. In the strict tier the read is linearizable. */
  async describe(name: string, options: ReadOptions & { tier?: Tier } = {}): Promise<LockInfo> {
    checkLockOptions(name, options);
    const { tier = "strict", signal } = options;
    return lockInfo((await this.#read("Describe", { name, tier }, signal, { tier }))[0]);
  }

  /** Yields the state of a strict lock and each change of its holders or reservation. Brief ones may be missed. */
  async *watch(name: string, options: ReadOptions = {}): AsyncGenerator<LockInfo, never> {
    checkLockOptions(name, options);
    let version: string | undefined;
    const polling = { until: Infinity, waits: true, waitMs: () => (version === undefined ? 0 : readWaitMs) };
    for (;;) {
      const [response] = await this.#read("Describe", { name, version }, options.signal, polling);
      if (response.version !== version) yield lockInfo(response);
      version = response.version;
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
      const [page] = await this.#read("List", { prefix, page_size: 1000, page_token: pageToken }, options.signal);
      for (const { name, mode, holder: client, token, held_for_ms: heldForMs, waiters, ...rest } of page.locks) {
        yield { name, mode: mode || undefined, client, token, heldForMs, waiters, ...reserved(rest) };
      }
      for (const shard of page.unreachable_shards) unreachable.add(shard);
      pageToken = page.next_page_token;
    } while (pageToken);
    if (unreachable.size) throw new UnavailableError(`the list lacks the locks of shards ${[...unreachable]}`);
  }

  /** @internal Returns the signals of the client's grants of a strict lock. */
  signalsOf(name: string): AbortSignal[] {
    return [...this.#context.leases.holdsOf(name, "strict")].map((hold) => hold.signal);
  }

  #read<M extends Method>(method: M, fields: Fields, signal?: AbortSignal, more?: CallOptions) {
    const { transport } = this.#context;
    const options = { isNew: () => true, until: transport.soon(), signals: [signal, this.#closed.signal], ...more };
    return keepAlive(transport.call(method, () => ({ ...fields }), options));
  }

  /**
   * Ends all grants and waits, and frees the locks. Those that take longer than requestTimeoutMs expire instead.
   *
   * The lock of a running `withLock`, `campaign`, `share` or `await using` scope stays held until that ends. `close`
   * does not wait for it. A lost or suspended grant keeps its lock-delay.
   */
  close(): Promise<void> {
    if (this.#closing) return this.#closing;
    const { transport, leases, releases } = this.#context;
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#closing = promise; // before any listener can call close again
    this.#closed.abort(new MortiseError("the client is closed"));
    leases.loseInterruptedGroups();
    const closes = [...leases.all].map((lease) => lease.close());
    // An acquire of the fast tier adds its cancel to `releases` as it ends.
    const cleanup = Promise.allSettled([...closes, ...this.#acquiring]).then(async () => {
      while (releases.size > 0) await Promise.allSettled(releases); // one that fails can add its retries
    });
    resolve(keepAlive(cleanup).then(() => transport.gateways.close()));
    return this.#closing;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
