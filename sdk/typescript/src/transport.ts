// The requests of a client, and their timeouts.

import type { Fields, Method, Responses } from "./api.js";
import { Call, type CallOptions } from "./call.js";
import { now, realTime } from "./clock.js";
import type { Envelope } from "./connection.js";
import { step, timeout } from "./failover.js";
import type { Result } from "./failures.js";
import type { Gateway } from "./gateway.js";
import { Gateways } from "./gateways.js";
import type { ClientOptions, Log } from "./options.js";
import { inStartedTurn, inTurn } from "./turns.js";
import { Windows } from "./window.js";

/** The least time between two warnings of a client that it is still waiting. */
const warnIntervalMs = 10_000;

/** Calls the gateways of one cluster. */
export class Transport {
  readonly requestTimeoutMs: number;
  readonly gateways: Gateways;
  readonly windows: Windows;
  private nextWarningAt = -Infinity;

  constructor(
    options: ClientOptions,
    readonly ttlMs: number,
    private readonly log: Log,
  ) {
    this.requestTimeoutMs = options.requestTimeoutMs ?? 10_000;
    this.gateways = new Gateways(options, ttlMs, log);
    this.windows = new Windows(this.gateways);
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
   * Returns the first definite response, and the time before its request was sent. `body` must return a new object for
   * each attempt. If it throws, the call rejects with that error.
   */
  call<M extends Method>(method: M, body: () => Fields, options: CallOptions = {}): Promise<[Responses[M], number]> {
    const run = options.isNew?.() ? inTurn : inStartedTurn;
    return new Promise((resolve, reject) => {
      run(() => {
        const aborted = options.signals?.find((signal) => signal?.aborted);
        if (aborted) reject(aborted.reason);
        else new Call(this, method, body, options, resolve, reject).advance(now());
      }, options.until);
    });
  }

  /**
   * Sends one request, and returns a function that aborts it. `sent` is a time before that (H2), and `ttlMs` determines
   * its step and timeout. Its outcome goes to the gateways, and then to `done`. An interim reply goes to `onQueued`.
   */
  send<M extends Method>(
    { gateway, sent }: { gateway: Gateway; sent: number },
    ttlMs: number,
    envelope: Envelope,
    done: (result: Result<Responses[M]>) => void,
    onQueued?: (response: Responses[M]) => void,
  ): () => void {
    const { poll, wait_ms: waitMs = 0 } = envelope.body;
    const connection = this.gateways.connectionTo(gateway, sent);
    const onResult = (result: Result) => {
      realTime.clearTimeout(timer);
      if (result.outcome === "broken" || result.outcome === "timeout") this.log("debug", result.error!.message);
      this.gateways.report(gateway, sent, result.outcome);
      done(result as Result<Responses[M]>);
      this.runWindows();
    };
    const id = connection.send(envelope, onResult, (response) => {
      startTimeoutIn(Math.max(sent + waitMs - now(), 0));
      this.gateways.report(gateway, sent, "response");
      onQueued?.(response as Responses[M]);
      this.runWindows();
    });
    // The timeout counts timers and not the clock, so a blocked event loop leaves time to read the reply.
    let remaining: number;
    let timer: NodeJS.Timeout | undefined;
    const onStep = () => {
      remaining -= step(ttlMs);
      if (remaining <= 0) return connection.timeOut(id);
      this.gateways.lookUpAll(); // the host name may have moved
      timer = realTime.setTimeout(onStep, Math.min(step(ttlMs), remaining)).unref();
    };
    const startTimeoutIn = (ms: number) => {
      realTime.clearTimeout(timer);
      remaining = timeout(ttlMs) * (envelope.method === "OpenSession" ? 2 : 1);
      timer = realTime.setTimeout(onStep, ms + step(ttlMs)).unref();
    };
    startTimeoutIn(poll ? 0 : waitMs); // a poll blocks only once it has had its interim reply (H8)
    return () => connection.abort(id);
  }

  /**
   * Any outcome can free a slot, or change the window or the preferred gateway. The caller continues first, so that the
   * next request has the watermark that the outcome allows.
   */
  private runWindows(): void {
    void Promise.resolve().then(() => this.windows.run(now()));
  }
}
