/**
 * Client for the Mortise distributed lock service.
 *
 * Durations are in milliseconds. Comments cite the rules H1 to H14 of docs/reference/client-protocol.md.
 *
 * @module
 */
/// <reference lib="esnext.disposable" preserve="true" />

export type { Mode, Tier } from "./api.js";
export { Client, type Holder, type ListedLock, type LockInfo, type ReadOptions } from "./client.js";
export * from "./errors.js";
export { type Dialect, fencedTransaction, fenceDDL, type FenceOptions, type SQLConnection } from "./fence.js";
export type { Grant } from "./grant.js";
export { idempotencyKey } from "./idempotency.js";
export type { ClientOptions, LockOptions, Logger } from "./options.js";
