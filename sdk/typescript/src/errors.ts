import type { Reservation } from "./reads.js";

/** The base of all errors of this package. */
export class MortiseError extends Error {
  // The names are literals, because bundlers rename classes.
  override readonly name: string = "MortiseError";

  constructor(
    message: string,
    /** A stable identifier such as "LIMIT_MISMATCH" (see proto/reason/reason.go), or "" if there is none. */
    readonly reason = "",
    /** The backoff that the service suggests, or 0. */
    readonly retryAfterMs = 0,
  ) {
    super(message);
  }
}

/** An argument or setting is invalid. Retrying cannot succeed. */
export class InvalidError extends MortiseError {
  override readonly name = "InvalidError";
}

/** Authentication or authorization failed. */
export class DeniedError extends MortiseError {
  override readonly name = "DeniedError";
}

/** A quota or limit was reached, or the cluster is overloaded. */
export class QuotaError extends MortiseError {
  override readonly name = "QuotaError";
  /** @internal The limit or quota that the service has named. */
  declare limitName?: string;
}

/** No gateway could serve the request in time. */
export class UnavailableError extends MortiseError {
  override readonly name = "UnavailableError";
}

/** The database has accepted a higher fencing token, so the lock has had a newer holder. */
export class StaleTokenError extends MortiseError {
  override readonly name = "StaleTokenError";
}

/** The transaction cannot see the last fenced write. Roll it back, and check the fence first in a new one. */
export class StaleSnapshotError extends MortiseError {
  override readonly name = "StaleSnapshotError";
}

/** A reservation was ended, has expired, or never existed in this cluster. Its work may not have been done. */
export class ReservationEndedError extends MortiseError {
  override readonly name = "ReservationEndedError";
}

/**
 * The lock was busy until the timeout. The properties are those that the service last reported. `holder` is "" during
 * a lock-delay, a minimum hold or an unclaimed reservation. `reservation` is undefined unless the lock is reserved.
 */
export class HeldError extends MortiseError {
  override readonly name = "HeldError";

  constructor(
    lock: string,
    readonly holder: string,
    readonly value: string,
    readonly reservation?: Reservation,
    paused?: string,
  ) {
    super(`lock "${lock}" is ${paused ?? busyState(holder, reservation)}`);
  }
}

function busyState(holder: string, reservation?: Reservation): string {
  if (holder) return `held by "${holder}"`;
  if (!reservation) return "held";
  return `reserved by "${reservation.client}" for another ${Math.ceil(reservation.remainingMs / 1000)} s`;
}

/**
 * A grant has ended, and another client may hold the lock.
 *
 * `reason` is "deadline" if no renewal succeeded in time, "denied" if that was because the service denied them, as it
 * does for a revoked credential, "max_hold", "closed" after Client.close, "released" after Grant.release, or the
 * service's cause: "expired", "forced", "revoked" (the session), "strict_only" or "released_by_token".
 *
 * With maxSuspendMs, it is "suspended" while the grant may still resume, and "unconfirmed" if the service then cannot
 * show that no other client has held the lock.
 */
export class LostError extends MortiseError {
  override readonly name = "LostError";
  readonly #args: ConstructorParameters<typeof LostError>;

  constructor(lock: string, reason: string, renewalError?: unknown) {
    const detail = renewalError instanceof Error ? ` (last renewal: ${renewalError.message})` : "";
    super(`lock "${lock}" is no longer held: ${reason}${detail}`, reason);
    this.#args = [lock, reason, renewalError];
  }

  /** @internal Returns a copy with a cause, because all users of a grant share its error. */
  withCause(cause: unknown): LostError {
    return Object.assign(new LostError(...this.#args), { cause });
  }
}
