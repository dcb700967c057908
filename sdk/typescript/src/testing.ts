/**
 * A real server for the tests of an application. It needs Linux or macOS, and the server binary, which comes with the
 * package `@mortise-lock/test-server`.
 *
 * @module mortise-lock/testing
 */
/// <reference lib="esnext.disposable" preserve="true" />

import type { ChildProcess } from "node:child_process";
import type { Socket } from "node:net";
import { Client } from "./client.js";
import { MortiseError } from "./errors.js";
import type { ClientOptions } from "./options.js";
import { findBinary } from "./server-binary.js";

const { spawn } = process.getBuiltinModule("node:child_process");
const { once } = process.getBuiltinModule("node:events");
const { request } = process.getBuiltinModule("node:http");
const { createInterface } = process.getBuiltinModule("node:readline");
const { text } = process.getBuiltinModule("node:stream/consumers");

/** A test waits a third of this for a forced release, and all of it for the effect of an outage. */
const ttlMs = 3000;
const readyLine = /^mortise is ready: .*HTTP (\S+), PID (\d+)/;

/**
 * Runs `mortise dev` with one node, free ports and temporary data, until `close` or the end of this process, even if
 * that is killed. The server does not keep the process alive.
 */
export class DevServer implements AsyncDisposable {
  readonly #process: ChildProcess;
  readonly #nodePid: number;
  readonly #clients: Client[] = [];

  private constructor(
    child: ChildProcess,
    nodePid: number,
    /** The URL for a client that the application creates, for example through MORTISE_HTTP_ENDPOINTS. */
    readonly endpoint: string,
  ) {
    this.#process = child;
    this.#nodePid = nodePid;
    child.unref();
    (child.stdout as Socket).unref();
  }

  /**
   * Starts a server. `binary` defaults to the variable MORTISE_BIN, or else to the server of
   * `@mortise-lock/test-server`, or else to mortise in the PATH. It rejects with MortiseError if there is none, or if
   * that package has another version than the SDK.
   */
  static async start(binary = findBinary()): Promise<DevServer> {
    const env = Object.fromEntries(Object.entries(process.env).filter(([key]) => !key.startsWith("MORTISE_")));
    const child = spawn(binary, ["dev", "--for-tests"], { env, stdio: ["pipe", "pipe", "inherit"] });
    await once(child, "spawn").catch((e) => {
      throw new MortiseError(`cannot run ${binary}; set MORTISE_BIN to a working mortise binary: ${e}`);
    });
    const exited = once(child, "exit");
    for await (const line of createInterface(child.stdout)) {
      const ready = readyLine.exec(line);
      if (ready) return new DevServer(child, Number(ready[2]), ready[1]);
    }
    await exited;
    throw new MortiseError(`mortise dev exited with status ${child.exitCode}; see its stderr`);
  }

  /** Returns a new client, which is closed with the server. Its ttlMs defaults to 3,000. */
  client(options: Partial<ClientOptions> = {}): Client {
    const client = new Client({ endpoints: [this.endpoint], ttlMs, ...options });
    this.#clients.push(client);
    return client;
  }

  /**
   * Takes a strict lock from its holders, which learn of that at their next renewal, and ends its minimum hold. It
   * resolves once the grants of the clients from `client` are lost.
   */
  async forceRelease(name: string): Promise<void> {
    const signals = this.#clients.flatMap((client) => client.signalsOf(name));
    // Tests often replace the global fetch.
    const call = request(`${this.endpoint}/v1/LockService/ForceRelease`, { method: "POST", agent: false });
    const [response] = await once(call.end(JSON.stringify({ name, reason: "test" })), "response");
    const result = await text(response);
    const { holds_released, min_hold_ended } = JSON.parse(result);
    if (!holds_released && !min_hold_ended) throw new MortiseError(`no hold of "${name}" was released: ${result}`);
    for (const signal of signals) if (!signal.aborted) await once(signal, "abort");
  }

  /** Pauses the server while `during` runs. Within a TTL, each grant is lost or, with maxSuspendMs, suspended. */
  async outage<T>(during: () => T | Promise<T>): Promise<T> {
    this.#signal("SIGSTOP");
    try {
      return await during();
    } finally {
      this.#signal("SIGCONT");
    }
  }

  /** Closes the clients, stops the server and deletes its data. */
  async close(): Promise<void> {
    this.#signal("SIGCONT");
    try {
      await Promise.all(this.#clients.splice(0).map((client) => client.close()));
    } finally {
      this.#process.ref();
      this.#process.stdin?.destroy();
      if (this.#running) await once(this.#process, "exit");
    }
  }

  get #running(): boolean {
    return this.#process.exitCode === null && this.#process.signalCode === null;
  }

  #signal(name: "SIGSTOP" | "SIGCONT"): void {
    // The input is closed when the server is stopped or exits, after which the PID may belong to another process.
    if (this.#process.stdin?.writable) process.kill(this.#nodePid, name);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
