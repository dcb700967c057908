/**
 * A real server for the tests of an application. It needs the binary mortise, and Linux or macOS.
 *
 * @module
 */
/// <reference lib="esnext.disposable" preserve="true" />

import type { ChildProcess } from "node:child_process";
import type { AddressInfo } from "node:net";
import { Client } from "./client.js";
import { MortiseError } from "./errors.js";
import type { ClientOptions } from "./options.js";

const { spawn } = process.getBuiltinModule("node:child_process");
const { once } = process.getBuiltinModule("node:events");
const { createServer } = process.getBuiltinModule("node:net");
const { createInterface } = process.getBuiltinModule("node:readline");

/** A test waits a third of this for a forced release, and all of it for the effect of an outage. */
const ttlMs = 3000;

async function freeAddresses(): Promise<string[]> {
  const listeners = [createServer(), createServer()];
  await Promise.all(listeners.map((listener) => once(listener.listen(0, "127.0.0.1"), "listening")));
  const addresses = listeners.map((listener) => `127.0.0.1:${(listener.address() as AddressInfo).port}`);
  await Promise.all(listeners.map((listener) => once(listener.close(), "close")));
  return addresses;
}

/** Runs `mortise dev` with one node, free ports and temporary data, until `close` or the end of the process. */
export class DevServer implements AsyncDisposable {
  readonly #process: ChildProcess;
  readonly #exited: Promise<unknown>;
  readonly #clients: Client[] = [];
  readonly #terminate = () => {
    this.#process.kill("SIGCONT");
    this.#process.kill("SIGTERM");
  };

  private constructor(
    child: ChildProcess,
    /** The URL for a client that the application creates, for example through MORTISE_HTTP_ENDPOINTS. */
    readonly endpoint: string,
  ) {
    this.#process = child;
    this.#exited = once(this.#process, "exit");
    process.once("exit", this.#terminate);
  }

  /** Starts a server. `binary` defaults to the variable MORTISE_BIN, or else to mortise in the PATH. */
  static async start(binary = process.env.MORTISE_BIN || "mortise"): Promise<DevServer> {
    const [grpc, http] = await freeAddresses();
    const env = Object.fromEntries(Object.entries(process.env).filter(([key]) => !key.startsWith("MORTISE_")));
    const args = ["dev", "--nodes", "1", "--grpc", grpc, "--http", http];
    const child = spawn(binary, args, { env, stdio: ["ignore", "pipe", "inherit"] });
    await once(child, "spawn").catch((e) => {
      throw new MortiseError(`cannot run ${binary}; add mortise to the PATH, or set MORTISE_BIN: ${e}`);
    });
    const server = new DevServer(child, `http://${http}`);
    for await (const line of createInterface(child.stdout)) {
      if (line.startsWith("mortise is ready")) return server;
    }
    await server.close();
    throw new MortiseError(`mortise dev exited with status ${child.exitCode}; see its stderr`);
  }

  /** Returns a new client, which is closed with the server. Its ttlMs defaults to 3,000. */
  client(options: Partial<ClientOptions> = {}): Client {
    const client = new Client({ endpoints: [this.endpoint], ttlMs, ...options });
    this.#clients.push(client);
    return client;
  }

  /**
   * Takes a strict lock from its holders, which learn of that at their next renewal. It resolves once the grants of the
   * clients from `client` are lost.
   */
  async forceRelease(name: string): Promise<void> {
    const signals = this.#clients.flatMap((client) => client.signalsOf(name));
    const request = { method: "POST", body: JSON.stringify({ name, reason: "test" }) };
    const result = await (await fetch(`${this.endpoint}/v1/LockService/ForceRelease`, request)).text();
    if (!JSON.parse(result).holds_released) throw new MortiseError(`no hold of "${name}" was released: ${result}`);
    for (const signal of signals) if (!signal.aborted) await once(signal, "abort");
  }

  /** Pauses the server while `during` runs. Within a TTL, each grant is lost or, with maxSuspendMs, suspended. */
  async outage<T>(during: () => T | Promise<T>): Promise<T> {
    this.#process.kill("SIGSTOP");
    try {
      return await during();
    } finally {
      this.#process.kill("SIGCONT");
    }
  }

  /** Closes the clients, stops the server and deletes its data. */
  async close(): Promise<void> {
    this.#process.kill("SIGCONT");
    await Promise.all(this.#clients.splice(0).map((client) => client.close()));
    process.off("exit", this.#terminate);
    this.#terminate();
    await this.#exited;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
