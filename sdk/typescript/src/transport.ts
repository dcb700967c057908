// HTTP calls with retries and failover between gateways (H11 to H14).

import type { OutgoingHttpHeaders } from "node:http";
import type { ErrorBody, Fields, Responses } from "./api.js";
import { now } from "./clock.js";
import { DeniedError, InvalidError, MortiseError, QuotaError, UnavailableError } from "./errors.js";
import { type Attempt, Gateways } from "./gateways.js";
import type { ClientOptions, Log } from "./options.js";

const { text } = process.getBuiltinModule("node:stream/consumers");
const { setTimeout: delay } = process.getBuiltinModule("node:timers/promises");

export interface CallOptions {
  /** The time up to which transient failures are retried. Default: requestTimeoutMs from now. */
  until?: number;
  /** The call rejects with the reason of the first that aborts. */
  signals?: (AbortSignal | undefined)[];
  /** The call rejects when a second attempt is due. */
  once?: boolean;
}

interface CallAttempt extends Attempt {
  waitMs: number;
  repeat: boolean;
}

/** How long an attempt stays in flight after its wait_ms. */
const attemptTimeoutMs = 10_000;
/** The time after which an attempt is late, unless all calls are slow. */
const usualLatenessMs = 1000;
/** Bounds the growth of that time, so that a call still finds a gateway that has recovered. */
const maxLatenessMs = 4000;
/** Bounds it further with many gateways, so that a round of them does not take too long. */
const maxRoundMs = 12_000;
const clusterHeader = "mortise-cluster-id";

/** Resolves after ms, or as soon as the signal aborts. Without `ref`, it does not keep the process alive. */
export function sleep(ms: number, signal?: AbortSignal, ref = true): Promise<void> {
  return delay(ms, undefined, { signal, ref }).catch(() => {});
}

/** Reports whether e is a MortiseError with one of the reasons. */
export function hasReason(e: unknown, ...reasons: string[]): boolean {
  return e instanceof MortiseError && reasons.includes(e.reason);
}

/** Calls `listener` when one of the signals aborts. Unlike AbortSignal.any, it can be undone, and retains nothing. */
export function onAbort(signals: (AbortSignal | undefined)[], listener: () => void): () => void {
  for (const signal of signals) signal?.addEventListener("abort", listener);
  return () => signals.forEach((signal) => signal?.removeEventListener("abort", listener));
}

function isTransient(e: unknown): e is MortiseError {
  return e instanceof UnavailableError || (e instanceof QuotaError && e.retryAfterMs > 0);
}

function rejection(status: number, { error }: ErrorBody): MortiseError {
  let kind = MortiseError;
  if (status === 401 || status === 403) kind = DeniedError;
  else if (status === 429) kind = QuotaError;
  else if (status >= 499 && status !== 501) kind = UnavailableError;
  else if (["CALL_SUPERSEDED", "WRONG_CLUSTER"].includes(error.reason)) kind = UnavailableError;
  else if (error.code === "INVALID_ARGUMENT") kind = InvalidError;
  return new kind(error.message, error.reason, error.retry_after_ms);
}

/** Calls the gateways of one cluster. */
export class Transport {
  readonly requestTimeoutMs: number;
  readonly gateways: Gateways;
  /** A gateway has responded at least once. */
  connected = false;
  private clusterId: string;
  private slowestMs = 0; // the longest recent response time beyond wait_ms
  private slowestUntil = -Infinity; // the time up to which it is recent
  private latencyMs = 0; // see commonLatencyMs
  private latencyUntil = -Infinity; // an idle client has no renewals that could lower it
  private confirmed = -Infinity; // the start of the newest renewal that had a result

  constructor(
    private readonly options: ClientOptions,
    private readonly ttlMs: number,
    private readonly log: Log,
  ) {
    this.clusterId = options.clusterId ?? "";
    this.requestTimeoutMs = options.requestTimeoutMs ?? 10_000;
    this.gateways = new Gateways(options, log);
  }

  /** Returns the earlier of `until` and the end of a request timeout that starts now. */
  soon(until = Infinity): number {
    return Math.min(until, now() + this.requestTimeoutMs);
  }

  /** Records the time beyond its wait_ms that a call's successful attempt took. */
  private observe(latencyMs: number): void {
    if (latencyMs < this.slowestMs && now() <= this.slowestUntil) return;
    this.slowestMs = latencyMs;
    this.slowestUntil = now() + this.ttlMs / 3;
  }

  /** Records a result. Only a retry raises the latency, so that a gateway's own slowness postpones no retry. */
  observeRenewal(sent: number, retry: boolean): void {
    const time = now();
    this.latencyMs = this.commonLatencyMs;
    if (time - sent < this.latencyMs || (retry && sent > this.confirmed)) this.latencyMs = time - sent;
    this.confirmed = Math.max(this.confirmed, sent);
    this.latencyUntil = time + this.ttlMs;
  }

  /** How slow the cluster is at every gateway, as far as the client knows (H5, H12). */
  get commonLatencyMs(): number {
    return now() <= this.latencyUntil ? this.latencyMs : 0;
  }

  /**
   * Returns the time after its wait_ms at which an attempt is late (H12). It grows with the response times, because
   * repeats only add load if all calls are slow.
   */
  private lateAfter(earlierAttempts: number): number {
    const { count } = this.gateways;
    const doubled = Math.min(usualLatenessMs * 2 ** Math.floor(earlierAttempts / count), maxRoundMs / count);
    const slowest = now() <= this.slowestUntil ? this.slowestMs : 0;
    return Math.max(Math.min(Math.max(doubled, 2 * slowest), maxLatenessMs), usualLatenessMs + this.commonLatencyMs);
  }

  /**
   * Returns the first definite response, and the time before its request was sent. `body` runs for each attempt, and
   * may throw.
   */
  async call<M extends keyof Responses>(
    method: M,
    body: () => Fields,
    { until = this.soon(), signals = [], once = false }: CallOptions = {},
  ): Promise<[Responses[M], number]> {
    // A client that has never reached a gateway is probably misconfigured, and must not retry silently.
    const giveUp = this.soon(until);
    const inFlight = new Map<Attempt, AbortController | undefined>();
    const finished: { attempt: CallAttempt; response?: Responses[M]; failure?: unknown }[] = [];
    let [count, due, backoff] = [0, 0, 20];
    let latest: Attempt | undefined, error: MortiseError | undefined, timer: NodeJS.Timeout | undefined;
    let wake = () => {};
    const retry = (after: number) => {
      due = now() + after + (backoff * (1 + Math.random())) / 2;
      backoff = Math.min(2 * backoff, this.ttlMs / 10, 1000);
    };
    const unsubscribe = onAbort(signals, () => wake());
    try {
      for (;;) {
        for (const signal of signals) signal?.throwIfAborted();
        for (const { attempt, response, failure } of finished.splice(0)) {
          inFlight.delete(attempt);
          if (response) {
            this.observe(now() - attempt.sent - attempt.waitMs);
            if (attempt.repeat) this.gateways.prefer(attempt.gateway);
            return [response, attempt.sent];
          }
          if (!isTransient(failure)) throw failure;
          error = failure;
          // An earlier attempt may have failed only because the latest one superseded it.
          if (attempt === latest) retry(error.retryAfterMs);
        }
        const [time, end] = [now(), this.connected ? until : giveUp];
        if (end <= Math.max(inFlight.size ? 0 : due, time)) throw error ?? new UnavailableError(`${method} timed out`);
        if (due <= time) {
          if (once && count > 0) throw error ?? new UnavailableError(`${method} timed out`);
          const fields = body();
          const gateway = this.gateways.choose(latest);
          if (gateway instanceof UnavailableError) {
            error = gateway;
            retry(0);
            continue;
          }
          const attempt = { gateway, sent: time, waitMs: fields.wait_ms ?? 0, repeat: count > 0 };
          latest = attempt;
          // A connection is expensive to replace. A poll ends when it is cancelled, and other attempts end soon.
          const controller = fields.version || fields.tier === "fast" ? new AbortController() : undefined;
          inFlight.set(attempt, controller);
          this.send(attempt, method, fields, attempt.waitMs + attemptTimeoutMs, controller?.signal)
            .then(
              (response) => finished.push({ attempt, response }),
              (failure) => finished.push({ attempt, failure }),
            )
            .then(() => wake());
          due = time + attempt.waitMs + this.lateAfter(count++);
        }
        await new Promise<void>((resolve) => (timer = setTimeout((wake = resolve), Math.min(due, end) - time)));
        clearTimeout(timer);
      }
    } finally {
      unsubscribe();
      for (const controller of inFlight.values()) controller?.abort();
    }
  }

  /** Sends one request. */
  async send<M extends keyof Responses>(
    { gateway }: Attempt,
    method: M,
    fields: Fields,
    timeoutMs: number,
    signal?: AbortSignal,
  ): Promise<Responses[M]> {
    const controller = new AbortController();
    const timer = setTimeout(() => controller.abort(), timeoutMs);
    const unsubscribe = onAbort([signal], () => controller.abort());
    let error: MortiseError | undefined, clusterId: string, decoded: unknown;
    try {
      const headers = { "content-type": "application/json", ...(await this.authorization(controller.signal)) };
      if (this.clusterId) Object.assign(headers, { [clusterHeader]: this.clusterId });
      const get = method === "Describe" || method === "List";
      const path = `/v1/LockService/${method}` + (get ? `?${new URLSearchParams(fields as {})}` : "");
      const options = { method: get ? "GET" : "POST", path, headers, signal: controller.signal };
      const response = await gateway.request(options, get ? undefined : JSON.stringify(fields));
      const content = await text(response);
      if (response.headers["content-type"] === "application/json") decoded = JSON.parse(content);
      // A proxy may report its own errors in JSON too.
      if (!decoded || (response.statusCode !== 200 && typeof (decoded as ErrorBody).error?.reason !== "string")) {
        throw new Error(`status ${response.statusCode} is not from a gateway's HTTP port: ${content.slice(0, 100)}`);
      }
      clusterId = String(response.headers[clusterHeader] ?? "");
      if (response.statusCode !== 200) error = rejection(response.statusCode ?? 0, decoded as ErrorBody);
    } catch (e) {
      if (e instanceof DeniedError) throw e;
      error = new UnavailableError(`${method} at ${gateway}: ${controller.signal.aborted ? "timed out" : e}`);
      if (!signal?.aborted) this.log("debug", error.message);
      throw error;
    } finally {
      clearTimeout(timer);
      unsubscribe();
    }
    this.clusterId ||= clusterId;
    if (clusterId && clusterId === this.clusterId) this.connected = true;
    else error ??= new UnavailableError(`${gateway} does not serve cluster ${this.clusterId}`, "WRONG_CLUSTER"); // H13
    if (error) throw error;
    return decoded as Responses[M];
  }

  private async authorization(signal: AbortSignal): Promise<OutgoingHttpHeaders> {
    const { token } = this.options;
    if (!token) return {};
    try {
      const timedOut = new Promise<never>((_, reject) => signal.addEventListener("abort", () => reject("timed out")));
      const value = await Promise.race([(async () => (typeof token === "string" ? token : token()))(), timedOut]);
      return { authorization: `Bearer ${value.trim()}` };
    } catch (e) {
      throw new DeniedError(`cannot get the bearer token: ${e}`);
    }
  }
}
