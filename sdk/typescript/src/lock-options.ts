// The options of acquires, and their validation.

import type { Mode, Tier } from "./api.js";
import { atLeast, boolean, callable, check, checkOptions, minHold, oneOf, type Rule, string, whole } from "./checks.js";
import { InvalidError } from "./errors.js";
import type { Grant } from "./grant.js";

export interface LockOptions {
  /**
   * The limit of the whole call, including the time to connect. The default waits without limit, also through an
   * outage. 0 tries without queueing, for at most requestTimeoutMs.
   */
  timeoutMs?: number;
  /** Cancels the acquire, which then rejects with the signal's reason. It has no effect on a returned grant. */
  signal?: AbortSignal;
  /** Default: "exclusive". */
  mode?: Mode;
  /** For mode "counted": the permits to take. Default: 1. */
  permits?: number;
  /** For mode "counted": the limit if no setting of the cluster matches the name. See docs/use/limits.md. */
  limit?: number;
  /** A "fast" lock is exclusive and not fenced, and can have two holders after a failover. Default: "strict". */
  tier?: Tier;
  /** The lease of a fast lock, 100 to 600,000. Default: 8,000. */
  ttlMs?: number;
  /** How long the lock stays unavailable if its lease is lost or maxHoldMs is reached, at most 60,000. */
  lockDelayMs?: number;
  /** How long after the grant the lock stays unavailable, even if it is released. At most seven days. */
  minHoldMs?: number;
  /** Up to 1,024 bytes that `describe` and HeldError show to other clients. */
  value?: string;
  /** The grant is lost once it has been held for this long. */
  maxHoldMs?: number;
  /**
   * If no renewal succeeds in time, a strict grant is suspended for up to this long, at most 600,000. It is invalid
   * meanwhile, and resumes with the same token if no other client has held the lock.
   */
  maxSuspendMs?: number;
  /** An exclusive grant stays valid while it is suspended. Every write must then check its token. */
  continueFenced?: boolean;
  /** Called when a suspension begins. */
  onSuspend?: (grant: Grant) => unknown;
  /** Called when the grant resumes. */
  onResume?: (grant: Grant) => unknown;
  /** Called when renewals are so late that only a quarter of the TTL remains. */
  onSuspect?: (grant: Grant) => unknown;
}

const lockRules: Record<keyof LockOptions, Rule> = {
  timeoutMs: atLeast(0),
  signal: ["an AbortSignal", (v) => callable[1](v?.throwIfAborted)],
  mode: oneOf("exclusive", "shared", "counted"),
  permits: whole(1, 2 ** 20),
  limit: whole(1, 2 ** 20),
  tier: oneOf("strict", "fast"),
  ttlMs: whole(100, 600_000),
  lockDelayMs: whole(0, 60_000),
  minHoldMs: minHold(0),
  maxHoldMs: atLeast(1),
  value: string,
  maxSuspendMs: whole(0, 600_000),
  continueFenced: boolean,
  onSuspect: callable,
  onSuspend: callable,
  onResume: callable,
};

/** @internal */
export function checkConnectOptions(options: object): void {
  checkOptions(options, { timeoutMs: atLeast(1), signal: lockRules.signal });
}

/** @internal */
export function checkLockOptions(name: string, options: LockOptions): void {
  check("name", name);
  checkOptions(options, lockRules);
}

/** @internal Checks the options of a call whose grants must exclude each other and be fenced. */
export function checkExclusiveOptions(call: string, options: LockOptions): void {
  checkOptions(options, lockRules);
  if (options.tier === "fast" || (options.mode ?? "exclusive") !== "exclusive") {
    throw new InvalidError(`${call} requires an exclusive lock of the strict tier`);
  }
}

/** @internal */
export function checkReserveOptions(options: object): void {
  checkOptions(options, { timeoutMs: lockRules.timeoutMs, signal: lockRules.signal, value: lockRules.value });
}

/** @internal */
export function checkUnreserveOptions(options: object): void {
  checkOptions(options, { timeoutMs: lockRules.timeoutMs, signal: lockRules.signal });
}

/** @internal Returns a copy of valid options with the client's default for suspension. */
export function withSuspension(options: LockOptions, defaultMs: number): LockOptions {
  const fast = options.tier === "fast";
  const { maxSuspendMs = fast ? 0 : defaultMs, mode = "exclusive" } = options;
  if (fast && maxSuspendMs) throw new InvalidError("maxSuspendMs requires a lock of the strict tier");
  if (options.continueFenced && !(maxSuspendMs && mode === "exclusive")) {
    throw new InvalidError("continueFenced requires maxSuspendMs, and an exclusive lock of the strict tier");
  }
  return Object.assign({}, options, { maxSuspendMs });
}
