// The options of clients and acquires, and their validation.

import type { Mode, Tier } from "./api.js";
import { InvalidError } from "./errors.js";
import type { Grant } from "./grant.js";
import type { Hook } from "./hook.js";

const { debuglog, inspect } = process.getBuiltinModule("node:util");

/** `console`, and the loggers of pino and winston, fit this interface. */
export interface Logger {
  /** Grants, releases and failed requests. */
  debug(message: string): unknown;
  /** Changes of the gateway, and resumptions. */
  info(message: string): unknown;
  /** Late renewals, suspensions, lost locks, and waits for an unavailable service or for the client's own hold. */
  warn(message: string): unknown;
}

export interface ClientOptions {
  /** URLs of the gateways' HTTP ports, or of a proxy, which may have a path: http://proxy/locks. */
  endpoints: readonly string[];
  /** Shown to admins and waiters. Default: "hostname/pid". */
  name?: string;
  /** The lease of strict locks, 1,000 to 600,000. A crashed client's locks stay held for about this long. */
  ttlMs?: number;
  /** The default of that option for strict locks; see LockOptions. Default: 0. */
  maxSuspendMs?: number;
  /** How long a call that does not wait for a lock is retried. Default: 10,000. */
  requestTimeoutMs?: number;
  /** A bearer token, or a function that is called for every new connection. */
  token?: string | (() => string | Promise<string>);
  /** Allows a token with http endpoints beyond loopback, for a service mesh that encrypts traffic. Default: false. */
  allowPlaintextToken?: boolean;
  /** The CAs to trust for https. Default: those of Node.js. */
  caFile?: string;
  /** A client certificate. The files are read again for every new connection. */
  certFile?: string;
  keyFile?: string;
  /** The expected cluster. Default: the first one that responds. */
  clusterId?: string;
  /** By default, warnings become process warnings, and the rest goes to stderr if NODE_DEBUG includes "mortise". */
  logger?: Logger;
  /** Observes every acquire and its grant, for metrics and traces. */
  hook?: Hook;
}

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
  /** For mode "counted": the semaphore's capacity. */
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

/** @internal */
export type Log = (level: keyof Logger, message: string) => void;

/** @internal Runs a callback in a microtask. A failure must not end the process, so it becomes a process warning. */
export function notify(callback: () => unknown): void {
  Promise.resolve()
    .then(callback)
    .catch((e) => process.emitWarning(`a callback of mortise-lock failed: ${inspect(e)}`));
}

/** @internal */
export function logTo(logger?: Logger): Log {
  if (logger) return (level, message) => notify(() => logger[level](message));
  const debug = debuglog("mortise");
  return (level, message) => (level === "warn" ? process.emitWarning(message, "MortiseWarning") : debug("%s", message));
}

/** A description of the valid values, and the test for them. */
type Rule = [string, (value: any) => boolean];

const whole = (min: number, max: number): Rule => [
  `a whole number, ${min} to ${max}`,
  (v) => Number.isInteger(v) && v >= min && v <= max,
];
const atLeast = (min: number): Rule => [`a number, at least ${min}`, (v) => typeof v === "number" && v >= min];
const oneOf = (...values: string[]): Rule => [`one of ${values.join(", ")}`, (v) => values.includes(v)];
const boolean: Rule = ["a boolean", (v) => typeof v === "boolean"];
const string: Rule = ["a string without lone surrogates", (v) => typeof v === "string" && !/\p{Surrogate}/u.test(v)];
/** @internal */
export const callable: Rule = ["a function", (v) => typeof v === "function"];
/** @internal The rule for the time of a minimum hold or reservation. */
export const minHold = (min: number): Rule => whole(min, 7 * 24 * 3_600_000);

const clientRules: Record<keyof ClientOptions, Rule> = {
  endpoints: ["an array of at least one URL", (v) => Array.isArray(v) && v.length > 0],
  name: string,
  ttlMs: whole(1000, 600_000),
  maxSuspendMs: whole(0, 600_000),
  requestTimeoutMs: atLeast(1),
  token: ["a string or a function", (v) => string[1](v) || callable[1](v)],
  allowPlaintextToken: boolean,
  caFile: string,
  certFile: string,
  keyFile: string,
  clusterId: ["printable ASCII without white space", (v) => typeof v === "string" && /^[!-~]*$/.test(v)],
  hook: callable,
  logger: ["an object with debug, info and warn", (v) => [v?.debug, v?.info, v?.warn].every(callable[1])],
};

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

/** @internal Throws InvalidError unless an argument follows a rule, by default that of a string. */
export function check(argument: string, value: unknown, [expected, valid]: Rule = string): void {
  const shown = () => (argument === "token" ? typeof value : inspect(value, { depth: 0 }));
  if (!valid(value)) throw new InvalidError(`${argument} must be ${expected} (is ${shown()})`);
}

function checkOptions(options: object, rules: Record<string, Rule>): void {
  check("options", options, ["an object", (v) => typeof v === "object" && v !== null]);
  for (const [key, value] of Object.entries(options)) {
    if (!Object.hasOwn(rules, key)) check("an option", key, oneOf(...Object.keys(rules)));
    if (value !== undefined) check(key, value, rules[key]);
  }
}

/** @internal */
export function checkClientOptions(options: ClientOptions): void {
  checkOptions(options, clientRules);
  check("endpoints", options.endpoints, clientRules.endpoints);
}

/** @internal */
export function checkConnectOptions(options: object): void {
  checkOptions(options, { timeoutMs: atLeast(1), signal: lockRules.signal });
}

/** @internal */
export function checkLockOptions(name: string, options: LockOptions): void {
  check("name", name);
  checkOptions(options, lockRules);
}

/** @internal */
export function checkReserveOptions(options: object): void {
  checkOptions(options, { timeoutMs: lockRules.timeoutMs, signal: lockRules.signal });
}

/** @internal Returns the value of a boolean environment variable. */
export function booleanFromEnv(variable: string): boolean {
  const value = process.env[variable] || "false";
  check(variable, value, oneOf("true", "1", "false", "0"));
  return value === "true" || value === "1";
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
