// One gateway and its connections.

import type { Agent, IncomingMessage, OutgoingHttpHeaders } from "node:http";
import type { ConnectionOptions, SecureContext } from "node:tls";
import { now, realTime } from "./clock.js";

const http = process.getBuiltinModule("node:http");
const https = process.getBuiltinModule("node:https");
const tls = process.getBuiltinModule("node:tls");

/** The number of idle connections to a gateway that stay open, in addition to that of the renewals. */
const keptConnections = 8;
/** How long the others do. Many polls can end together, and the next ones need their connections. */
const surplusIdleMs = 1000;
/** The cookies and tracing headers that proxies add can exceed the 16 KiB that Node.js accepts by default. */
const maxHeaderSize = 2 ** 20;

/** Decides which connections a request may use. A "hedge" is that of a call. */
export type RequestKind = "call" | "hedge" | "renewal";

export interface Request {
  method: "GET" | "POST";
  /** Follows the path of the endpoint. */
  path: string;
  headers: OutgoingHttpHeaders;
  body?: string;
  signal: AbortSignal;
}

interface IdleConnection {
  agent: Agent;
  since: number;
}

/** Closes and removes the connections that have been idle since before a time, but leaves at least `kept`. */
function closeOldest(connections: IdleConnection[], before: number, kept = 0): void {
  while (connections.length > kept && connections[0].since <= before) connections.shift()!.agent.destroy();
}

/** One way to reach the cluster. Each connection has its own Agent, because that lets a request choose one. */
export class Gateway {
  respondedAt = -Infinity;
  private readonly protocol: typeof http | typeof https;
  /** The connection of the latest renewal. A call that got stuck on it would make the next renewal dial. */
  private reserved?: Agent;
  /** The idle connections, oldest first. At most one is reserved. */
  private readonly idle: Record<"reserved" | "others", IdleConnection[]> = { reserved: [], others: [] };

  constructor(
    private readonly url: URL,
    private readonly address: string,
    private readonly context: () => SecureContext,
  ) {
    this.protocol = url.protocol === "https:" ? https : http;
  }

  /** Returns the response and its body. `time` is the start of the attempt. */
  async request(kind: RequestKind, time: number, request: Request): Promise<[IncomingMessage, Buffer]> {
    request.signal.throwIfAborted();
    const { reserved, others } = this.idle;
    closeOldest(others, time - surplusIdleMs, keptConnections);
    const usable = kind !== "call" && reserved.length > 0 ? reserved : others;
    const agent = usable.pop()?.agent ?? this.newConnection();
    if (kind === "renewal") this.reserved = agent;
    const result = await this.roundTrip(agent, request);
    // While 1,024 sockets are ready, Node.js polls again, up to 48 times, before it runs a timer. If each response
    // caused the next request at once, a busy client would thus delay its own renewals for seconds.
    await new Promise((resolve) => realTime.setImmediate(resolve));
    if (request.signal.aborted) agent.destroy(); // the client may have been closed meanwhile
    else (agent === this.reserved ? reserved : others).push({ agent, since: now() });
    return result;
  }

  /**
   * Sends a request on a connection, which is closed if the request fails or is aborted. It uses plain events, because
   * the `signal` option and the stream consumers of Node.js each add many listeners to every request.
   */
  private roundTrip(agent: Agent, { method, path, headers, body, signal }: Request) {
    const { url } = this;
    return new Promise<[IncomingMessage, Buffer]>((resolve, reject) => {
      const request = this.protocol.request({
        agent,
        hostname: this.address,
        port: url.port,
        method,
        path: url.pathname.replace(/\/+$/, "") + path,
        headers: { host: url.host, ...headers }, // Host also supplies the name that the certificate must have
        maxHeaderSize,
      });
      signal.addEventListener("abort", () => request.destroy(new Error("aborted")));
      request.on("socket", (socket) => socket.unref());
      request.on("error", reject);
      request.on("response", (response) => {
        const chunks: Buffer[] = [];
        response.on("data", (chunk) => chunks.push(chunk));
        response.on("error", reject);
        response.on("end", () => resolve([response, Buffer.concat(chunks)]));
      });
      request.end(body);
    });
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
    return this.idle.reserved.length + this.idle.others.length > 0;
  }

  /** Closes the connections that have been idle since before a time, by default all idle ones. */
  closeIdle(before = Infinity): void {
    closeOldest(this.idle.reserved, before);
    closeOldest(this.idle.others, before);
  }

  toString(): string {
    return this.url.host.includes(this.address) ? this.url.origin : `${this.url.origin} (${this.address})`;
  }
}
