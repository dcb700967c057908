/**
 * Client for the Mortise distributed lock service.
 *
 * Durations are in milliseconds. Comments cite the rules H1 to H22 of docs/reference/client-protocol.md.
 *
 * @module mortise-lock
 */
/// <reference lib="esnext.disposable" preserve="true" />

// The package has one CommonJS build, so that a process has one copy of each error class. It loads the modules of
// Node.js with process.getBuiltinModule, because a bundler cannot put a require of them into an ES module.

export type { Mode, Tier } from "./api.js";
export { Client } from "./client.js";
export * from "./errors.js";
export { checkFence, fencedTransaction, fenceDDL } from "./fence.js";
export type { Dialect, FenceOptions, SQLConnection, SQLiteConnection } from "./fence.js";
export type { Grant } from "./grant.js";
export type { Grants } from "./grants.js";
export type { AcquireInfo, Hook, Trace } from "./hook.js";
export { idempotencyKey } from "./idempotency.js";
export type { LockOptions } from "./lock-options.js";
export type { ClientOptions, Logger } from "./options.js";
export type { Holder, ListedLock, LockInfo, ReadOptions, Reservation } from "./reads.js";
export type { PartitionWork, Work } from "./scope.js";
