// The options of clients, and their validation.

import { atLeast, boolean, callable, check, checkOptions, type Rule, string, whole } from "./checks.js";
import { InvalidError } from "./errors.js";
import type { Hook } from "./hook.js";
import { notify } from "./notify.js";

const { debuglog } = process.getBuiltinModule("node:util");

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
  /** A bearer token, or a function that is called for every new connection, and before a JWT expires. */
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

/** @internal */
export type Log = (level: keyof Logger, message: string) => void;

/** @internal */
export function logTo(logger?: Logger): Log {
  if (logger) return (level, message) => notify(() => logger[level](message));
  const debug = debuglog("mortise");
  return (level, message) => (level === "warn" ? process.emitWarning(message, "MortiseWarning") : debug("%s", message));
}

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
  clusterId: ["printable ASCII without white space", (v) => typeof v === "string" && /^[!-~]*$/.test(v.trim())],
  hook: callable,
  logger: ["an object with debug, info and warn", (v) => [v?.debug, v?.info, v?.warn].every(callable[1])],
};

/** @internal */
export function checkClientOptions(options: ClientOptions): void {
  checkOptions(options, clientRules);
  check("endpoints", options.endpoints, clientRules.endpoints);
  if (!options.certFile !== !options.keyFile) throw new InvalidError("certFile and keyFile must both be set");
}
