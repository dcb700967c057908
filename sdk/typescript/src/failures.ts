// The errors of gateways, and their kinds (H11).

import type { ErrorBody, Method } from "./api.js";
import {
  DeniedError,
  InvalidError,
  MortiseError,
  QuotaError,
  ReservationEndedError,
  UnavailableError,
} from "./errors.js";

/** What the end of a request shows about its gateway. The client's own abort or failure shows nothing. */
export type Outcome = "response" | "broken" | "timeout" | "nothing";

/** The end of a request. It has a response or an error. */
export interface Result<R = unknown> {
  outcome: Outcome;
  response?: R;
  error?: MortiseError;
  /** Those of a gateway's error. Shards are numbered from 1. */
  status?: number;
  shard?: number;
  /** The request has not left the client. */
  unsent?: boolean;
}

/** Reports whether e is a MortiseError with one of the reasons. */
export function hasReason(e: unknown, ...reasons: string[]): boolean {
  return e instanceof MortiseError && reasons.includes(e.reason);
}

export function isPushback(e: unknown): boolean {
  return (e instanceof QuotaError && e.retryAfterMs > 0) || hasReason(e, "OVERLOADED");
}

export function isTransient(e: unknown): boolean {
  return e instanceof UnavailableError || isPushback(e);
}

/** Reports whether any other call would have been rejected too. */
export function isOverload({ error, shard }: Result): boolean {
  return hasReason(error, "OVERLOADED") || (hasReason(error, "LIMIT_REACHED") && !shard);
}

/** Reports whether an attempt is known to have had no effect (H8). */
export function isWithoutEffect({ unsent, status, error }: Result): boolean {
  const backendWasDown = error?.reason === "FAST_BACKEND" && error.retryAfterMs > 0;
  return unsent || backendWasDown || status === 429 || hasReason(error, "SHARD_STALLED");
}

/** Reports whether a gateway's error shows that it is broken. An error of Extend usually concerns one shard. */
export function isBroken(method: Method, e: MortiseError): boolean {
  if (method === "OpenSession") return isTransient(e);
  if (method === "KeepAlive") return !isPushback(e);
  return hasReason(e, "WRONG_CLUSTER", "SHUTTING_DOWN");
}

/** Tells a gateway's error from a proxy's own page, which may be JSON too. */
export function isErrorBody(body: any): body is ErrorBody {
  return ["code", "message", "reason"].every((field) => typeof body?.error?.[field] === "string");
}

export function errorOf(status: number, { error }: ErrorBody): MortiseError {
  let kind = MortiseError;
  if (status === 401 || status === 403 || error.reason === "NOT_HOLDER") kind = DeniedError;
  else if (error.reason === "RESERVATION_ENDED") kind = ReservationEndedError;
  else if (status === 429) kind = QuotaError;
  else if (status >= 499 && status !== 501) kind = UnavailableError;
  else if (["CALL_SUPERSEDED", "WRONG_CLUSTER", "UPGRADE_REQUIRED"].includes(error.reason)) kind = UnavailableError;
  else if (error.code === "INVALID_ARGUMENT" || error.reason === "LIMIT_MISMATCH") kind = InvalidError;
  const result = new kind(error.message, error.reason, error.retry_after_ms);
  if (result instanceof QuotaError) result.limitName = error.limit_name;
  return result;
}
