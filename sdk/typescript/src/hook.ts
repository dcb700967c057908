// The interface through which an application observes its locks.

import type { Mode, Tier } from "./api.js";
import { now } from "./clock.js";
import { notify } from "./notify.js";

/** Describes an acquire to a hook. */
export interface AcquireInfo {
  /** Names are unbounded, so do not use it as a metric label. */
  name: string;
  mode: Mode;
  tier: Tier;
  /** False for a try. */
  wait: boolean;
}

/**
 * The callbacks for one acquire and its grant. They run as microtasks, in the order of the events. The client does not
 * wait for a promise that they return, and turns a failure into a process warning.
 */
export interface Trace {
  /** The acquire has found the lock busy, and waits. It is called at most once. */
  queued?(holder: string): unknown;
  /** The acquire has ended. It is called exactly once. `token` is 0 after an error, and in the fast tier. */
  acquired?(token: number, waitedMs: number, error?: unknown): unknown;
  /** Renewals are so late that only a quarter of the TTL remains. */
  suspect?(): unknown;
  suspended?(): unknown;
  resumed?(suspendedMs: number): unknown;
  /** The grant has ended. It is called exactly once for a grant. `reason` is "released", or that of a LostError. */
  ended?(heldMs: number, reason: string): unknown;
}

/** Called at the start of every acquire, in both tiers, in the async context of its caller. */
export type Hook = (info: AcquireInfo) => Trace | undefined;

/** @internal Passes the events of one acquire to the application, which cannot interrupt the client's step. */
export class Observation {
  readonly startedAt = now();
  private trace?: Trace;

  constructor(hook: Hook, info: AcquireInfo) {
    notify(() => (this.trace = hook(info)));
  }

  report<E extends keyof Trace>(event: E, ...args: Parameters<Required<Trace>[E]>): void {
    notify(() => {
      const callback = this.trace?.[event];
      return callback && Reflect.apply(callback, this.trace, args);
    });
  }
}
