// The detection of an acquire that waits for its own enclosing scope.
//
// An async context also reaches tasks that a scope starts and does not await. Such a task may wait for the scope's lock
// without harm, so the result is a warning and not an error.

import type { AcquireRequest } from "./api.js";
import type { Hold } from "./hold.js";
import type { Log } from "./options.js";

const { AsyncLocalStorage } = process.getBuiltinModule("node:async_hooks");

const scopes = new AsyncLocalStorage<Hold[]>();
const warned = new WeakSet<Hold>();

function enclosingHolds(): Hold[] {
  return scopes.getStore()?.filter((hold) => !hold.ended) ?? [];
}

/**
 * Runs `f` in a copy of the current context, so that the scopes that it enters do not enclose its caller. The first
 * call also makes Node.js track contexts, which must happen before the application awaits a grant.
 */
export function inOwnContext<T>(f: () => T): T {
  return scopes.run(enclosingHolds(), f);
}

/** Records that the rest of the calling async function runs under a hold, and will release it. */
export function enterScope(hold: Hold): void {
  hold.scoped = true;
  scopes.enterWith([...enclosingHolds(), hold]);
}

/** Warns if an acquire that has to wait is within a scope of the same lock, once for each hold. */
export function warnIfNested({ name, tier }: AcquireRequest, log: Log): void {
  const hold = enclosingHolds().find((hold) => hold.name === name && hold.request.tier === tier);
  if (!hold || warned.has(hold)) return;
  warned.add(hold);
  const risk = "locks are not reentrant, so the scope can deadlock if it awaits the acquire";
  log("warn", `an acquire waits for lock "${name}" within a scope that holds it: ${risk}`);
}
