/**
 * Client for the Mortise distributed lock service.
 *
 * Durations are in milliseconds. Comments cite the rules H1 to H14 of docs/client-protocol.md.
 *
 * @module
 */
/// <reference lib="esnext.disposable" preserve="true" />

export { Client } from "./client.js";
export type { ClientOptions, Holder, LockInfo, LockOptions, Mode, Tier } from "./client.js";
export * from "./errors.js";
export type { Grant } from "./grant.js";
