// HTTP calls with retries and failover between gateways (H11 to H14).

import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { text } from "node:stream/consumers";
import { setTimeout as delay } from "node:timers/promises";
import tls from "node:tls";
import type { ErrorBody, Fields, Responses } from "./api.js";
import { now } from "./clock.js";
import { DeniedError, InvalidError, MortiseError, QuotaError, UnavailableError } from "./errors.js";

export interface TransportOptions {
  /** URLs of the gateways' HTTP ports. */
  endpoints: readonly string[];
  /** A bearer token, or a function that is called for every request. */
  token?: string | (() => string | Promise<string>);
  /** The CAs to trust for https. Default: those of Node.js. */
  caFile?: string;
  /** A client certificate. The files are read again for every new connection. */
  certFile?: string;
  keyFile?: string;
  /** The expected cluster. Default: the first one that responds. */
  clusterId?: string;
  /** How long a call that does not wait for a lock is retried. Default: 10,000. */
  requestTimeoutMs?: number;
}

interface CallOptions {
  /** The time up to which transient failures are retried. Default: requestTimeoutMs from now. */
  until?: number;
  signal?: AbortSignal;
}

const clusterHeader = "mortise-cluster-id";

/** Resolves after ms, or as soon as the signal aborts. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return delay(ms, undefined, { signal }).catch(() => {});
}

/** Reports whether e is a MortiseError with one of the reasons. */
export function hasReason(e: unknown, ...reasons: string[]): boolean {
  return e instanceof MortiseError && reasons.includes(e.reason);
}

function parseEndpoint(endpoint: string, options: TransportOptions): URL {
  const url = URL.canParse(endpoint) ? new URL(endpoint) : undefined;
  if (!url || !/^https?:$/.test(url.protocol) || url.pathname !== "/") {
    throw new InvalidError(`an endpoint must be a URL such as http://127.0.0.1:7421 (is "${endpoint}")`);
  }
  if (url.protocol === "http:" && (options.caFile || options.certFile)) {
    throw new InvalidError(`caFile and certFile require https endpoints (got ${endpoint})`);
  }
  if (url.protocol === "http:" && options.token && !/^(localhost|127(\.\d+){3}|\[::1\])$/.test(url.hostname)) {
    throw new InvalidError(`a bearer token requires https, unless the endpoint is on loopback (got ${endpoint})`);
  }
  return url;
}

function readTLSFiles({ caFile, certFile, keyFile }: TransportOptions): tls.SecureContextOptions {
  const [ca, cert, key] = [caFile, certFile, keyFile].map((file) => (file ? readFileSync(file) : undefined));
  return { ca, cert, key };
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
  /** A gateway has responded at least once. */
  connected = false;
  /** The index of the gateway that responded last. */
  preferred = 0;
  private readonly gateways: { url: URL; agent: http.Agent }[] = [];
  private clusterId: string;

  constructor(
    private readonly options: TransportOptions,
    private readonly ttlMs: number,
  ) {
    this.clusterId = options.clusterId ?? "";
    this.requestTimeoutMs = options.requestTimeoutMs ?? 10_000;
    if (!(this.requestTimeoutMs > 0)) {
      throw new InvalidError(`requestTimeoutMs must be positive (is ${this.requestTimeoutMs})`);
    }
    if (!Array.isArray(options.endpoints) || options.endpoints.length === 0) {
      throw new InvalidError("endpoints must be an array of at least one URL");
    }
    try {
      if (options.caFile || options.certFile) tls.createSecureContext(readTLSFiles(options));
    } catch (e) {
      throw new InvalidError(`cannot load caFile, certFile or keyFile: ${e}`);
    }
    for (const endpoint of options.endpoints) {
      const url = parseEndpoint(endpoint, options);
      const agent = new (url.protocol === "https:" ? https : http).Agent({ keepAlive: true, maxFreeSockets: 8 });
      if (url.protocol === "https:") {
        const createConnection = (o: tls.ConnectionOptions) => tls.connect({ ...o, ...readTLSFiles(options) });
        Object.assign(agent, { createConnection });
      }
      this.gateways.splice(Math.floor(Math.random() * (this.gateways.length + 1)), 0, { url, agent });
    }
  }

  /** Returns the earlier of `until` and the end of a request timeout that starts now. */
  soon(until = Infinity): number {
    return Math.min(until, now() + this.requestTimeoutMs);
  }

  /** Returns the response, and the time before its request was sent. `body` runs for each attempt, and may throw. */
  async call<M extends keyof Responses>(
    method: M,
    body: () => Fields,
    { until = this.soon(), signal }: CallOptions = {},
  ): Promise<[Responses[M], number]> {
    // A client that has never reached a gateway is probably misconfigured, and must not retry silently.
    if (!this.connected) until = this.soon(until);
    const attemptTimeoutMs = Math.min(Math.max(this.ttlMs / 2, 1000), 5500); // H12
    let error = new UnavailableError(`${method} timed out`);
    for (let index = this.preferred, backoff = 20; now() < until; index = (index + 1) % this.gateways.length) {
      signal?.throwIfAborted();
      const fields = body();
      try {
        const timeout = Math.min((fields.wait_ms ?? 0) + attemptTimeoutMs, until - now());
        const result = await this.attempt(index, method, fields, timeout, signal);
        this.preferred = index;
        return result;
      } catch (e) {
        signal?.throwIfAborted();
        if (!(e instanceof UnavailableError || (e instanceof QuotaError && e.retryAfterMs > 0))) throw e;
        error = e;
      }
      const pause = error.retryAfterMs + (backoff * (1 + Math.random())) / 2;
      if (now() + pause >= until) break;
      await sleep(pause, signal);
      backoff = Math.min(2 * backoff, this.ttlMs / 10, 1000);
    }
    throw error;
  }

  /** Like `call`, but sends one request, to the gateway whose index is given modulo their number. */
  async attempt<M extends keyof Responses>(
    index: number,
    method: M,
    fields: Fields,
    timeoutMs: number,
    signal?: AbortSignal,
  ): Promise<[Responses[M], number]> {
    const { url, agent } = this.gateways[index % this.gateways.length];
    const sent = now();
    // AbortSignal.any would retain every attempt for as long as the caller's signal lives.
    const attempt = new AbortController();
    const abort = () => attempt.abort();
    const timer = setTimeout(abort, timeoutMs);
    signal?.addEventListener("abort", abort);
    let error: MortiseError | undefined, clusterId: string, decoded: unknown;
    try {
      const headers = { "content-type": "application/json", ...(await this.authorization(attempt.signal)) };
      if (this.clusterId) Object.assign(headers, { [clusterHeader]: this.clusterId });
      const get = method === "Describe";
      const query = get ? `?${new URLSearchParams(fields as Record<string, string>)}` : "";
      const target = new URL(`/v1/LockService/${method}${query}`, url);
      const options = { method: get ? "GET" : "POST", headers, agent, signal: attempt.signal };
      const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
        const request = (url.protocol === "https:" ? https : http).request(target, options, resolve);
        request.on("error", reject).end(get ? undefined : JSON.stringify(fields));
      });
      const content = await text(response);
      if (response.headers["content-type"] !== "application/json") {
        throw new Error(`status ${response.statusCode} is not from a gateway's HTTP port: ${content.slice(0, 100)}`);
      }
      decoded = JSON.parse(content);
      clusterId = String(response.headers[clusterHeader] ?? "");
      if (response.statusCode !== 200) error = rejection(response.statusCode ?? 0, decoded as ErrorBody);
    } catch (e) {
      if (e instanceof DeniedError) throw e;
      // The idle connections have probably failed too.
      if (!signal?.aborted) for (const socket of Object.values(agent.freeSockets).flat()) socket?.destroy();
      throw new UnavailableError(`${method} at ${url.origin}: ${attempt.signal.aborted ? "timed out" : e}`);
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", abort);
    }
    this.clusterId ||= clusterId;
    if (clusterId && clusterId === this.clusterId) this.connected = true;
    else error ??= new UnavailableError(`${url.origin} does not serve cluster ${this.clusterId}`, "WRONG_CLUSTER");
    if (error) throw error;
    return [decoded as Responses[M], sent];
  }

  private async authorization(signal: AbortSignal): Promise<http.OutgoingHttpHeaders> {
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

  close(): void {
    for (const { agent } of this.gateways) agent.destroy();
  }
}
