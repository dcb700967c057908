// `pg` and `mysql2` emit "error" when the database closes a connection, and Node.js ends the process unless that event
// has a listener. A fence makes the database close the connections of stalled holders, so it must supply the listener.

import type { EventEmitter } from "node:events";

/** Observes the errors of a driver's connection. */
export class DriverErrors {
  /** The first error since `listen`. It says why the database has closed the connection. */
  first: unknown;
  private readonly emitter?: EventEmitter;
  private readonly record = (error: unknown): void => {
    this.first ??= error;
    failStream(this.emitter, error);
  };

  /** An adapter emits no events. Its query builder must listen to the driver, as Knex does. */
  constructor(connection: object) {
    // A pool of `mysql2/promise` wraps its connection anew for each borrower, and each wrapper would add a listener.
    const inner = (connection as { connection?: { promise?: unknown } }).connection;
    const source = (typeof inner?.promise === "function" ? inner : connection) as Partial<EventEmitter>;
    if (typeof source.prependListener === "function") this.emitter = source as EventEmitter;
  }

  listen(): void {
    this.emitter?.on("error", this.record);
  }

  stopListening(): void {
    this.emitter?.off("error", this.record);
  }

  /** Turns the unhandled errors into a process warning, for the life of the connection. */
  preventCrash(): void {
    const { emitter } = this;
    if (!emitter || emitter.listeners("error").includes(warnIfUnhandled)) return;
    emitter.prependListener("error", warnIfUnhandled); // it must count the listeners of `once` before they run
  }
}

/** `mysql2` does not tell a streamed query that its connection has closed, so the reader would wait for ever. */
function failStream(connection: object | undefined, error: unknown): void {
  const query = (connection as { _command?: EventEmitter | null })._command;
  if (query?.listenerCount("error")) query.emit("error", error);
}

function warnIfUnhandled(this: EventEmitter, error: unknown): void {
  failStream(this, error);
  if (this.listenerCount("error") > 1) return;
  this.on("error", () => {}); // `pg` reports the end of the socket as a second error
  process.emitWarning(
    `a database connection with a fence check has failed, so its open transaction cannot commit: ${String(error)}`,
    "MortiseWarning",
  );
}
