// The addresses of the endpoints, the gateways that they make, and the connections to those.

import type { SecureContext } from "node:tls";
import { now } from "./clock.js";
import { Connection, type Identity } from "./connection.js";
import { InvalidError, type MortiseError, UnavailableError } from "./errors.js";
import { budget, Failover, period, timeout } from "./failover.js";
import type { Outcome } from "./failures.js";
import { Gateway, hostOf } from "./gateway.js";
import { readPem } from "./input.js";
import type { ClientOptions, Log } from "./options.js";
import { proxyHint } from "./remedies.js";
import { defaultWindow } from "./window.js";

const dns = process.getBuiltinModule("node:dns/promises");
const { isIP } = process.getBuiltinModule("node:net");
const tls = process.getBuiltinModule("node:tls");

const minLookupIntervalMs = 1000;
/** How long the connection to the preferred gateway can be idle. The gateway closes it soon after. */
const maxIdleMs = 110_000;

const isLoopback = (url: URL) => /^(localhost\.?|127(\.\d+){3}|\[::1\])$/.test(url.hostname);

function parseEndpoint(endpoint: string, options: ClientOptions): URL {
  const url = URL.canParse(endpoint) ? new URL(endpoint) : undefined;
  if (url?.username || url?.password || /[?#]/.test(endpoint)) {
    // The message omits the endpoint, because these parts may be secret.
    throw new InvalidError("an endpoint must not have userinfo, a query or a fragment");
  }
  if (!url || !/^https?:$/.test(url.protocol)) {
    throw new InvalidError(`an endpoint must be a URL such as http://127.0.0.1:7421 (is "${endpoint}")`);
  }
  if (url.protocol === "http:" && (options.caFile || options.certFile)) {
    throw new InvalidError(`caFile and certFile require https endpoints (got ${endpoint})`);
  }
  if (url.protocol === "http:" && options.token && !isLoopback(url) && !options.allowPlaintextToken) {
    const remedy = "if a service mesh encrypts the traffic, set allowPlaintextToken or MORTISE_ALLOW_PLAINTEXT_TOKEN";
    throw new InvalidError(`a bearer token requires https beyond loopback (got ${endpoint}); ${remedy}`);
  }
  return url;
}

/** Returns a function that reads the TLS files, and parses them if they have changed. */
function tlsFiles({ caFile, certFile, keyFile }: ClientOptions): () => SecureContext {
  let cached: [string, SecureContext] | undefined;
  return () => {
    const [ca, cert] = [caFile, certFile].map((file) => (file ? readPem(file, "certificate") : undefined));
    const key = keyFile ? readPem(keyFile, "unencrypted private key") : undefined;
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

interface Address {
  url: URL;
  ip: string;
  gateways: Gateway[];
}

interface Endpoint {
  url: URL;
  addresses: Address[];
  nextLookup: number;
}

/** The gateways of a client. */
export class Gateways {
  readonly failover: Failover<Gateway>;
  /** Has each running session under every token that it has had, because a hint can have an earlier token. */
  readonly sessions = new Map<string, { onHint(): void }>();
  private readonly endpoints: Endpoint[];
  private readonly context: () => SecureContext;
  private lookupError = "the lookup of the endpoints has not finished";
  private readonly identity: Identity;
  private readonly connections = new Map<Gateway, Connection>(); // also of gateways that have left the ring
  private proxyHint?: string; // until a gateway has responded
  private logged?: Gateway; // the latest that has responded while it was preferred

  constructor(
    options: ClientOptions,
    private readonly ttlMs: number,
    private readonly log: Log,
  ) {
    this.failover = new Failover(period(ttlMs));
    this.identity = { token: options.token, clusterId: options.clusterId?.trim().toLowerCase() ?? "" };
    this.context = tlsFiles(options);
    try {
      if (options.caFile || options.certFile) this.context();
    } catch (e) {
      throw new InvalidError(`cannot load caFile, certFile or keyFile: ${e}`);
    }
    this.endpoints = shuffled(options.endpoints).map((endpoint) => {
      const url = parseEndpoint(endpoint, options);
      const host = hostOf(url);
      if (isIP(host)) return { url, addresses: [{ url, ip: host, gateways: [] }], nextLookup: Infinity };
      return { url, addresses: [], nextLookup: 0 };
    });
    this.buildRing();
    if (!this.endpoints.every(({ url }) => isLoopback(url))) this.proxyHint = proxyHint();
  }

  /** The window of the preferred gateway. */
  get window(): number {
    const { preferred } = this.failover;
    return (preferred && this.connections.get(preferred)?.window) ?? defaultWindow;
  }

  /** Names an ignored proxy in the error of a client that has never reached a gateway, whatever the symptom. */
  withProxyHint(error: MortiseError): MortiseError {
    const hint = this.proxyHint;
    if (!hint || !(error instanceof UnavailableError) || error.reason || error.message.endsWith(hint)) return error;
    return new UnavailableError(`${error.message}; ${hint}`);
  }

  /** Alternates between the endpoints, because the addresses of one may fail together. */
  private buildRing(): void {
    const ranked = this.endpoints.flatMap(({ addresses }) => [...addresses.entries()]);
    const addresses = ranked.sort(([a], [b]) => a - b).map(([, address]) => address);
    if (addresses.length === 0) return;
    // One or two addresses may be load balancers, where another connection reaches another server.
    const ring = Array.from({ length: addresses.length <= 2 ? 1 + budget : addresses.length }, (_, i) => {
      const { url, ip, gateways } = addresses[i % addresses.length];
      return (gateways[Math.floor(i / addresses.length)] ??= new Gateway(url, ip, this.context));
    });
    this.failover.setRing(ring);
  }

  /** Refreshes the addresses of an endpoint. A failure keeps the cached ones. */
  private async lookUp(endpoint: Endpoint): Promise<void> {
    endpoint.nextLookup = Infinity;
    try {
      const added = new Set((await dns.lookup(endpoint.url.hostname, { all: true })).map(({ address }) => address));
      const kept = endpoint.addresses.filter(({ ip }) => added.delete(ip));
      endpoint.addresses = [...kept, ...shuffled(added).map((ip) => ({ url: endpoint.url, ip, gateways: [] }))];
      this.buildRing();
    } catch (e) {
      this.lookupError = `cannot resolve ${endpoint.url.hostname}: ${e}`;
    }
    endpoint.nextLookup = now() + minLookupIntervalMs;
  }

  lookUpAll(): void {
    for (const endpoint of this.endpoints) if (endpoint.nextLookup <= now()) void this.lookUp(endpoint);
  }

  /** Chooses the first preferred gateway, unless that is done. Returns an error while no address is known. */
  start(): UnavailableError | undefined {
    const { cursor, ring } = this.failover;
    if (cursor) return undefined;
    this.lookUpAll();
    if (ring.length === 0) return new UnavailableError(this.lookupError);
    this.failover.prefer(ring[0]);
    this.logged = ring[0];
    return undefined;
  }

  /** Records an interim reply or the end of a request that was sent at the given time. */
  report(gateway: Gateway, sent: number, outcome: Outcome): void {
    switch (outcome) {
      case "response":
        this.proxyHint = undefined;
        this.failover.onResponse(gateway, now());
        if (gateway === this.failover.preferred && gateway !== this.logged) {
          this.logged = gateway;
          this.log("info", `switched to the gateway ${gateway}`);
        }
        break;
      case "broken":
        this.closeUnused(gateway, Infinity); // behind a load balancer, a new one may reach a server that works
        this.failover.onBroken(gateway);
        this.lookUpAll();
        break;
      case "timeout":
        this.failover.onTimeout(gateway, sent);
    }
  }

  /** Returns the connection to a gateway. It dials if there is none, or if that has been idle for too long. */
  connectionTo(gateway: Gateway, time: number): Connection {
    const staleAt = time - timeout(this.ttlMs);
    let connection = this.connections.get(gateway);
    if (connection && !connection.isUnusedSince(staleAt)) return connection;
    if (gateway === this.failover.preferred && connection?.isOpen && !connection.isUnusedSince(time - maxIdleMs)) {
      connection.probe();
      return connection;
    }
    for (const other of this.connections.keys()) this.closeUnused(other, staleAt);
    connection = new Connection(gateway, this.identity, (sessionId) => this.sessions.get(sessionId)?.onHint());
    this.connections.set(gateway, connection);
    return connection;
  }

  private closeUnused(gateway: Gateway, since: number): void {
    const connection = this.connections.get(gateway);
    if (!connection?.isUnusedSince(since)) return;
    this.connections.delete(gateway);
    connection.close();
  }

  /** Closes all connections. A later request, such as the release at the end of a scope, opens another. */
  close(): void {
    for (const connection of [...this.connections.values()]) connection.close();
  }
}
