// One gateway and its connections.

import type { Agent, IncomingMessage, RequestOptions } from "node:http";
import type { ConnectionOptions, SecureContext } from "node:tls";
import { now } from "./clock.js";

const http = process.getBuiltinModule("node:http");
const https = process.getBuiltinModule("node:https");
const { text } = process.getBuiltinModule("node:stream/consumers");
const tls = process.getBuiltinModule("node:tls");

/** The number of idle connections to a gateway that stay open, in addition to that of the renewals. */
const keptConnections = 8;
/** How long the others do. Many polls can end together, and the next ones need their connections. */
const surplusIdleMs = 1000;
/** The cookies and tracing headers that proxies add can exceed the 16 KiB that Node.js accepts by default. */
const maxHeaderSize = 2 ** 20;

/** Decides which connections a request may use. A "hedge" is that of a call. */
export type RequestKind = "call" | "hedge" | "renewal";

/** One way to reach the cluster. Each connection has its own Agent, because that lets a request choose one. */
export class Gateway {
  respondedAt = -Infinity;
  private readonly protocol: typeof http | typeof https;
  private readonly idleSince = new Map<Agent, number>(); // oldest first
  /** The connection of the latest renewal. A call that got stuck on it would make the next renewal dial. */
  private reserved?: Agent;

  constructor(
    private readonly url: URL,
    private readonly address: string,
    private readonly context: () => SecureContext,
  ) {
    this.protocol = url.protocol === "https:" ? https : http;
  }

  /** Returns the response and its body. The Host header also supplies the name that the certificate must have. */
  async request(kind: RequestKind, options: RequestOptions, body?: string): Promise<[IncomingMessage, string]> {
    const { address: hostname, url } = this;
    const headers = { ...options.headers, host: url.host };
    const path = url.pathname.replace(/\/+$/, "") + options.path;
    const agent = this.idleConnection(kind) ?? this.newConnection();
    this.idleSince.delete(agent);
    if (kind === "renewal") this.reserved = agent;
    // A request that fails or is aborted closes its socket.
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      this.protocol
        .request(url, { ...options, agent, hostname, path, headers, maxHeaderSize }, resolve)
        .on("socket", (socket) => socket.unref())
        .on("error", reject)
        .end(body);
    });
    const content = await text(response);
    this.idleSince.set(agent, now());
    return [response, content];
  }

  private idleConnection(kind: RequestKind): Agent | undefined {
    const { reserved } = this;
    const others = [...this.idleSince.keys()].filter((agent) => agent !== reserved);
    this.closeIdle(now() - surplusIdleMs, others.slice(0, -keptConnections));
    return kind !== "call" && reserved && this.idleSince.has(reserved) ? reserved : others.at(-1);
  }

  private newConnection(): Agent {
    const agent = new this.protocol.Agent({ keepAlive: true, maxSockets: 1 });
    const createConnection = (o: ConnectionOptions) => {
      const servername = o.servername?.replace(/\.$/, ""); // RFC 6066 forbids a trailing dot
      return tls.connect({ ...o, servername, secureContext: this.context() });
    };
    return this.protocol === https ? Object.assign(agent, { createConnection }) : agent;
  }

  get hasIdle(): boolean {
    return this.idleSince.size > 0;
  }

  /** Closes those of some idle connections, by default all, that have been idle since before a time. */
  closeIdle(before = Infinity, connections: Iterable<Agent> = this.idleSince.keys()): void {
    for (const agent of connections) {
      if (this.idleSince.get(agent)! > before) return;
      this.idleSince.delete(agent);
      agent.destroy();
    }
  }

  toString(): string {
    return this.url.host.includes(this.address) ? this.url.origin : `${this.url.origin} (${this.address})`;
  }
}
