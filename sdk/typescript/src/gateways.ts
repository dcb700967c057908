// The addresses of the endpoints, the choice among them (H11), and their connections.

import type { Agent, IncomingMessage, RequestOptions } from "node:http";
import type { ConnectionOptions, SecureContext } from "node:tls";
import { now } from "./clock.js";
import { InvalidError, UnavailableError } from "./errors.js";
import type { ClientOptions, Log } from "./options.js";

const { lookup } = process.getBuiltinModule("node:dns/promises");
const { readFileSync } = process.getBuiltinModule("node:fs");
const http = process.getBuiltinModule("node:http");
const https = process.getBuiltinModule("node:https");
const { isIP } = process.getBuiltinModule("node:net");
const tls = process.getBuiltinModule("node:tls");

const minLookupIntervalMs = 1000;
/** The number of steps within which a late renewal reaches every gateway. */
const retrySteps = 4;
/** The number of idle connections to a gateway that stay open. */
const keptConnections = 8;
/** How long the others do. Many polls can end together, and the next ones need their connections. */
const surplusIdleMs = 1000;

/** One request. `sent` is a time before it was sent (H2). */
export interface Attempt {
  gateway: Gateway;
  sent: number;
}

function parseEndpoint(endpoint: string, options: ClientOptions): URL {
  const url = URL.canParse(endpoint) ? new URL(endpoint) : undefined;
  if (!url || !/^https?:$/.test(url.protocol) || url.pathname !== "/") {
    throw new InvalidError(`an endpoint must be a URL such as http://127.0.0.1:7421 (is "${endpoint}")`);
  }
  if (url.protocol === "http:" && (options.caFile || options.certFile)) {
    throw new InvalidError(`caFile and certFile require https endpoints (got ${endpoint})`);
  }
  if (url.protocol === "http:" && options.token && !/^(localhost|127(\.\d+){3}|\[::1\])$/.test(url.hostname)) {
    throw new InvalidError(`a bearer token requires https, unless the endpoint is on loopback (got ${endpoint})`);
  }
  return url;
}

/** Returns a function that reads the TLS files, and parses them if they have changed. */
function tlsFiles({ caFile, certFile, keyFile }: ClientOptions): () => SecureContext {
  let cached: [string, SecureContext] | undefined;
  return () => {
    const [ca, cert, key] = [caFile, certFile, keyFile].map((file) => (file ? readFileSync(file, "utf8") : undefined));
    const contents = [ca, cert, key].join();
    if (cached?.[0] !== contents) cached = [contents, tls.createSecureContext({ ca, cert, key })];
    return cached[1];
  };
}

function shuffled<T>(items: Iterable<T>): T[] {
  const result: T[] = [];
  for (const item of items) result.splice(Math.floor(Math.random() * (result.length + 1)), 0, item);
  return result;
}

/** One address of an endpoint. */
export class Gateway {
  private readonly protocol: typeof http | typeof https;
  private readonly agent: Agent;
  private readonly idleSince = new WeakMap<object, number>(); // by socket

  constructor(
    private readonly url: URL,
    readonly address: string,
    context: () => SecureContext,
  ) {
    this.protocol = url.protocol === "https:" ? https : http;
    this.agent = new this.protocol.Agent({ keepAlive: true, maxFreeSockets: Infinity });
    this.agent.on("free", (socket) => this.idleSince.set(socket, now()));
    if (this.protocol === https) {
      const createConnection = (o: ConnectionOptions) => tls.connect({ ...o, secureContext: context() });
      Object.assign(this.agent, { createConnection });
    }
  }

  /** The Host header also supplies the name that the certificate must have. */
  request(options: RequestOptions, body?: string): Promise<IncomingMessage> {
    const { agent, address: hostname, url } = this;
    const headers = { ...options.headers, host: url.host };
    this.closeIdle(now() - surplusIdleMs, keptConnections);
    return new Promise((resolve, reject) => {
      this.protocol.request(url, { ...options, agent, hostname, headers }, resolve).on("error", reject).end(body);
    });
  }

  /** Closes the connections that have been idle since before a time, except for the `kept` most recently used. */
  closeIdle(before: number, kept = 0): void {
    for (const socket of Object.values(this.agent.freeSockets).flat().reverse().slice(kept)) {
      if (socket && (this.idleSince.get(socket) ?? 0) <= before) socket.destroy();
    }
  }

  close(): void {
    this.agent.destroy();
  }

  toString(): string {
    return this.url.host.includes(this.address) ? this.url.origin : `${this.url.origin} (${this.address})`;
  }
}

interface Endpoint {
  url: URL;
  gateways: Gateway[];
  nextLookup: number;
}

/** The gateways of a client. */
export class Gateways {
  private readonly endpoints: Endpoint[];
  private readonly context: () => SecureContext;
  private lookupError = "the lookup of the endpoints has not finished";
  private preferred?: Gateway;

  constructor(
    options: ClientOptions,
    private readonly log: Log,
  ) {
    this.context = tlsFiles(options);
    try {
      if (options.caFile || options.certFile) this.context();
    } catch (e) {
      throw new InvalidError(`cannot load caFile, certFile or keyFile: ${e}`);
    }
    this.endpoints = shuffled(options.endpoints).map((endpoint) => {
      const url = parseEndpoint(endpoint, options);
      const host = url.hostname.replace(/^\[|\]$/g, "");
      if (isIP(host)) return { url, gateways: [new Gateway(url, host, this.context)], nextLookup: Infinity };
      return { url, gateways: [], nextLookup: 0 };
    });
  }

  get count(): number {
    return this.endpoints.reduce((n, { gateways }) => n + gateways.length, 0);
  }

  /** Alternates between the endpoints, because the addresses of one may fail together. */
  private all(): Gateway[] {
    const ranked = this.endpoints.flatMap(({ gateways }) => [...gateways.entries()]);
    return ranked.sort(([a], [b]) => a - b).map(([, gateway]) => gateway);
  }

  /** Refreshes the addresses of an endpoint. A failure keeps the cached ones. */
  private async lookUp(endpoint: Endpoint): Promise<void> {
    endpoint.nextLookup = Infinity;
    try {
      const added = new Set((await lookup(endpoint.url.hostname, { all: true })).map(({ address }) => address));
      const kept = endpoint.gateways.filter((gateway) => added.delete(gateway.address) || gateway.closeIdle(Infinity));
      endpoint.gateways = [...kept, ...shuffled(added).map((a) => new Gateway(endpoint.url, a, this.context))];
    } catch (e) {
      this.lookupError = `cannot resolve ${endpoint.url.hostname}: ${e}`;
    }
    endpoint.nextLookup = now() + minLookupIntervalMs;
  }

  private lookUpAll(): void {
    for (const endpoint of this.endpoints) if (endpoint.nextLookup <= now()) void this.lookUp(endpoint);
  }

  /** Refreshes the connections and addresses after an attempt that failed or is late. */
  reportLate({ gateway, sent }: Attempt): void {
    gateway.closeIdle(sent);
    this.lookUpAll();
  }

  /** Returns the gateway for a first attempt, or for the one after an attempt that failed or is late. */
  choose(failed?: Attempt): Gateway | UnavailableError {
    if (failed) this.reportLate(failed);
    else if (!this.preferred) this.lookUpAll();
    const all = this.all();
    if (all.length === 0) return new UnavailableError(this.lookupError);
    if (!this.preferred || !all.includes(this.preferred)) this.preferred = all[0];
    const index = failed ? all.indexOf(failed.gateway) : -1;
    return index < 0 ? this.preferred : all[(index + 1) % all.length];
  }

  /** Returns, for each step, the next quarter of the gateways other than the preferred one (H5). */
  alternatives(after: Gateway | undefined, steps: number): Gateway[] {
    const all = this.all();
    const start = after ? all.indexOf(after) + 1 : 0;
    const others = [...all.slice(start), ...all.slice(0, start)].filter((gateway) => gateway !== this.preferred);
    return others.slice(0, steps * Math.ceil(others.length / retrySteps));
  }

  /** Starts later calls and renewals at a gateway that has succeeded where another did not. */
  prefer(gateway: Gateway): void {
    if (gateway !== this.preferred) this.log("info", `switched to the gateway ${gateway}`);
    this.preferred = gateway;
  }

  close(): void {
    for (const gateway of this.all()) gateway.close();
  }
}
