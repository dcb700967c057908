// HTTP calls with retries and failover between gateways (H11 to H14).

import type { OutgoingHttpHeaders } from "node:http";
import type { ErrorBody, Fields, Responses } from "./api.js";
import { now, realTime } from "./clock.js";
import { DeniedError, InvalidError, MortiseError, QuotaError, UnavailableError } from "./errors.js";
import { backoff, CallState, hedgeDelay, recheckDelay, step, timeout } from "./failover.js";
import type { Gateway, Request, RequestKind } from "./gateway.js";
import { Gateways, type Outcome } from "./gateways.js";
import type { ClientOptions, Log } from "./options.js";
import { onAbort, type Signals } from "./waiting.js";

const { validateHeaderValue } = process.getBuiltinModule("node:http");
const { TextDecoder } = process.getBuiltinModule("node:util");

export interface CallOptions {
  /** The time up to which transient failures are retried; it may change. Default: requestTimeoutMs from now. */
  until?: number;
  /** The call rejects with the reason of the first that aborts. */
  signals?: Signals;
  /** The application waits through outages. The call logs why, and lasts to `until` even if no further attempt fits. */
  waits?: boolean;
  /** Receives each transient failure, and undefined once the endpoints have been resolved. */
  onFailure?: (error?: MortiseError) => void;
  /** The call rejects when a second attempt is due. */
  once?: boolean;
  /** Continues an earlier call, so that its attempt in flight is not repeated on a new connection. */
  state?: CallState<Gateway>;
}

/** One request. */
export interface Attempt {
  gateway: Gateway;
  kind: RequestKind;
  /** A time before it was sent (H2). */
  sent: number;
  /** Determines its step and timeout. */
  ttlMs: number;
  signal?: AbortSignal;
}

/** The end of a request. It has a response or an error. */
interface Result<M extends keyof Responses> {
  outcome: Outcome;
  response?: Responses[M];
  error?: MortiseError;
}

const clusterHeader = "mortise-cluster-id";
const utf8 = new TextDecoder();

/** How long a call is retried before it warns, so that an ordinary failover stays silent. */
const warnAfterMs = 1000;
/** The least time between two such warnings of a client. */
const warnIntervalMs = 10_000;

/** Reports whether e is a MortiseError with one of the reasons. */
export function hasReason(e: unknown, ...reasons: string[]): boolean {
  return e instanceof MortiseError && reasons.includes(e.reason);
}

function isPushback(e: unknown): boolean {
  return (e instanceof QuotaError && e.retryAfterMs > 0) || hasReason(e, "OVERLOADED");
}

export function isTransient(e: unknown): boolean {
  return e instanceof UnavailableError || isPushback(e);
}

/** Reports whether a gateway's error shows that it is broken (H11). An error of Extend usually concerns one shard. */
function isBroken(method: keyof Responses, e: MortiseError): boolean {
  if (method === "OpenSession") return isTransient(e);
  if (method === "KeepAlive") return !isPushback(e);
  return hasReason(e, "WRONG_CLUSTER", "SHUTTING_DOWN");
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

/** Returns the decoded body of a gateway's response, or undefined for a proxy's own page, which may be JSON too. */
function decode(status: number | undefined, clusterId: string, content: string): unknown {
  try {
    const body = JSON.parse(content);
    if (status === 200) return clusterId ? body : undefined;
    const { code, message, reason } = body.error;
    return [code, message, reason].every((field) => typeof field === "string") ? body : undefined;
  } catch {
    return undefined;
  }
}

/** Calls the gateways of one cluster. */
export class Transport {
  readonly requestTimeoutMs: number;
  readonly gateways: Gateways;
  private nextWarningAt = -Infinity;
  private clusterId: string;
  private readonly requests = new Set<AbortController>(); // in flight

  constructor(
    private readonly options: ClientOptions,
    private readonly ttlMs: number,
    private readonly log: Log,
  ) {
    this.clusterId = options.clusterId ?? "";
    this.requestTimeoutMs = options.requestTimeoutMs ?? 10_000;
    this.gateways = new Gateways(options, ttlMs, log);
  }

  /** Returns the earlier of `until` and the end of a request timeout that starts now. */
  soon(until = Infinity): number {
    return Math.min(until, now() + this.requestTimeoutMs);
  }

  /** Logs why the application is still waiting, unless the client has done so recently. */
  warnOfWait(cause: string): void {
    if (now() < this.nextWarningAt) return;
    this.nextWarningAt = now() + warnIntervalMs;
    this.log("warn", `the service is unavailable, still waiting: ${cause}`);
  }

  /**
   * Returns the first definite response, and the time before its request was sent. `body` runs for each attempt, and
   * may throw.
   */
  async call<M extends keyof Responses>(
    method: M,
    body: () => Fields,
    options: CallOptions = {},
  ): Promise<[Responses[M], number]> {
    const { signals = [], once = false, state = new CallState<Gateway>() } = options;
    const { failover } = this.gateways;
    let time = now();
    const soon = time + this.requestTimeoutMs;
    const ended = new AbortController();
    const finished: [Attempt, Result<M>][] = [];
    let [inFlight, failures, due] = [0, 0, 0];
    let latest: Attempt | undefined, error: MortiseError | undefined, timer: NodeJS.Timeout | undefined;
    let wake = () => {};
    let warnAt = Infinity;

    /** Sends the call if it gets a gateway, and returns the time at which it is due again. */
    const onDue = (time: number): number => {
      if (!latest) {
        error = this.gateways.start();
        options.onFailure?.(error);
        if (error) return time + backoff(failures++);
      }
      const route = failover.route(state, time);
      if (!route) return time + recheckDelay;
      const { gateway, isHedge } = route;
      const fields = { ...body() };
      if (isHedge && fields.wait_ms) fields.wait_ms = 1;
      // A connection is expensive to replace. A poll ends when it is cancelled, and other attempts end soon (H12).
      const signal = fields.version || fields.tier === "fast" ? ended.signal : undefined;
      const started: Attempt = { gateway, kind: isHedge ? "hedge" : "call", sent: time, ttlMs: this.ttlMs, signal };
      const status = { gateway, ended: false };
      if (!isHedge) state.home = status;
      latest = started;
      inFlight++;
      void this.send(started, method, fields).then((result) => {
        status.ended = true;
        finished.push([started, result]);
        wake();
      });
      const lateAt = time + (fields.wait_ms ?? 0) + hedgeDelay;
      state.hedgeAt = Math.min(state.hedgeAt, lateAt);
      return lateAt;
    };

    const unsubscribe = onAbort(signals, () => wake());
    try {
      for (;;) {
        for (const signal of signals) signal?.throwIfAborted();
        for (const [attempt, result] of finished.splice(0)) {
          inFlight--;
          if (result.response) {
            if (attempt.kind === "hedge") failover.prefer(attempt.gateway);
            return [result.response, attempt.sent];
          }
          error = result.error!;
          if (!isTransient(error)) throw error;
          options.onFailure?.(error);
          state.pushback = isPushback(error);
          state.hedgeAt = Math.min(state.hedgeAt, time + hedgeDelay); // a failure ends the wait of a poll
          // An earlier attempt may have failed only because the latest one superseded it.
          if (attempt === latest) due = time + error.retryAfterMs + backoff(failures++);
          else due = Math.max(due, time + error.retryAfterMs);
        }
        const { until: end = soon, waits } = options; // the caller may have changed them
        if (end <= Math.max(inFlight || waits ? 0 : due, time) || (once && latest && due <= time)) {
          throw error ?? new UnavailableError(`${method} timed out`);
        }
        if (error || (latest && due <= time)) warnAt = Math.min(warnAt, time + warnAfterMs);
        if (waits && warnAt <= time) this.warnOfWait(error?.message ?? `${method} at ${latest?.gateway}: no response`);
        if (due <= time) due = onDue(time);
        await new Promise<void>((resolve) => {
          wake = resolve;
          timer = realTime.setTimeout(resolve, Math.min(due, end) - time).unref();
        });
        realTime.clearTimeout(timer);
        time = now();
      }
    } finally {
      unsubscribe();
      if (inFlight) ended.abort();
    }
  }

  /** Sends one request, and reports its outcome to the gateways, even if its call has ended. It never rejects. */
  async send<M extends keyof Responses>(attempt: Attempt, method: M, fields: Fields): Promise<Result<M>> {
    const { gateway, sent, ttlMs } = attempt;
    const waitMs = fields.wait_ms ?? 0;
    const controller = new AbortController();
    const { signal } = controller;
    const timeoutMs = waitMs + timeout(ttlMs) * (method === "OpenSession" ? 2 : 1);
    const timer = realTime.setTimeout(() => controller.abort("timed out"), timeoutMs).unref();
    const lookUp = () => {
      this.gateways.lookUpAll(); // the host name may have moved
      lookupTimer = realTime.setTimeout(lookUp, step(ttlMs)).unref();
    };
    let lookupTimer = realTime.setTimeout(lookUp, waitMs + step(ttlMs)).unref();
    const unsubscribe = onAbort([attempt.signal], () => controller.abort());
    this.requests.add(controller);
    let result: Result<M>;
    try {
      result = await this.exchange(attempt, method, fields, signal);
    } catch (e) {
      const error = new UnavailableError(`${method} at ${gateway}: ${signal.reason ?? e}`);
      if (signal.aborted && signal.reason !== "timed out") result = { outcome: "nothing", error };
      else if (e instanceof DeniedError) result = { outcome: "nothing", error: e };
      else result = { outcome: signal.aborted ? "timeout" : "broken", error };
      if (result.outcome !== "nothing") this.log("debug", error.message);
    }
    realTime.clearTimeout(timer);
    realTime.clearTimeout(lookupTimer);
    unsubscribe();
    this.requests.delete(controller);
    this.gateways.report(gateway, sent, result.outcome);
    return result;
  }

  /** Encodes a request and decodes its response. It rejects unless a gateway responds. */
  private async exchange<M extends keyof Responses>(
    { gateway, kind, sent }: Attempt,
    method: M,
    fields: Fields,
    signal: AbortSignal,
  ): Promise<Result<M>> {
    const headers = {
      "content-type": "application/json",
      "accept-encoding": "identity",
      ...(await this.authorization(signal)),
    };
    if (this.clusterId) Object.assign(headers, { [clusterHeader]: this.clusterId });
    const get = method === "Describe" || method === "List";
    const path = `/v1/LockService/${method}` + (get ? `?${new URLSearchParams(fields as {})}` : "");
    const body = get ? undefined : JSON.stringify(fields);
    const request: Request = { method: get ? "GET" : "POST", path, headers, body, signal };
    this.gateways.closeStale();
    const [response, bytes] = await gateway.request(kind, sent, request);
    const content = utf8.decode(bytes);
    const [clusterId] = String(response.headers[clusterHeader] ?? "").split(","); // Node.js joins repeated headers
    const decoded = decode(response.statusCode, clusterId, content);
    if (!decoded) {
      const excerpt = content.slice(0, 200).replace(/\s+/g, " ");
      throw new Error(`status ${response.statusCode} is from a proxy, or not from a gateway's HTTP port: ${excerpt}`);
    }
    let error = response.statusCode === 200 ? undefined : rejection(response.statusCode ?? 0, decoded as ErrorBody);
    this.clusterId ||= clusterId;
    if (clusterId !== this.clusterId) {
      error ??= new UnavailableError(`${gateway} does not serve cluster ${this.clusterId}`, "WRONG_CLUSTER"); // H13
    }
    if (error) return { outcome: isBroken(method, error) ? "broken" : "response", error };
    return { outcome: "response", response: decoded as Responses[M] };
  }

  /** Closes all connections. A later request, such as the release at the end of a scope, opens another. */
  close(): void {
    for (const controller of this.requests) controller.abort();
    this.gateways.closeIdle();
  }

  private async authorization(signal: AbortSignal): Promise<OutgoingHttpHeaders> {
    const { token } = this.options;
    if (!token) return {};
    try {
      const timedOut = new Promise<never>((_, reject) => signal.addEventListener("abort", () => reject("timed out")));
      const value = await Promise.race([(async () => (typeof token === "string" ? token : token()))(), timedOut]);
      const authorization = `Bearer ${value.trim()}`;
      validateHeaderValue("authorization", authorization); // a later failure would count as a network error
      return { authorization };
    } catch (e) {
      throw new DeniedError(`cannot get the bearer token: ${e}`);
    }
  }
}
