// One gateway, and the handshake of a connection to it.

import type { IncomingMessage } from "node:http";
import type { Socket } from "node:net";
import type { SecureContext } from "node:tls";
import type { ClientOptions } from "ws";
import { InvalidError } from "./errors.js";
import { WebSocket } from "./ws.js";

const net = process.getBuiltinModule("node:net");
const tls = process.getBuiltinModule("node:tls");

/** The cookies and tracing headers that proxies add can exceed the 16 KiB that Node.js accepts by default. */
const maxHeaderSize = 2 ** 20;
const maxMessageBytes = 64 * 2 ** 20;

export const clusterHeader = "mortise-cluster-id";

/** Returns the cluster ID in the response to a handshake, or "". Node.js joins repeated headers with commas. */
export const clusterOf = ({ headers }: IncomingMessage) => String(headers[clusterHeader] ?? "").split(",")[0];

/** Returns the host name or IP address of a URL. */
export const hostOf = (url: URL) => url.hostname.replace(/^\[|\]$/g, "");

/** Throws in a runtime in which every handshake would hang, which would look like an outage. */
export function checkRuntime(): void {
  const { bun = "" } = process.versions;
  if (/^1\.[0-3]\./.test(bun)) throw new InvalidError(`Bun ${bun} cannot upgrade an HTTP request; use 1.4 or newer`);
}

/** One way to reach the cluster. */
export class Gateway {
  respondedAt = -Infinity;

  constructor(
    private readonly url: URL,
    private readonly address: string,
    private readonly context: () => SecureContext,
  ) {}

  /** @internal Starts a handshake. It throws if the TLS files are unusable. */
  dial(headers: Record<string, string>): WebSocket {
    const { origin, pathname } = this.url;
    const socket = this.connect().setNoDelay().unref();
    const options: ClientOptions & { maxHeaderSize: number; closeTimeout: number } = {
      headers: { "accept-encoding": "identity", ...headers },
      createConnection: () => socket,
      finishRequest(request) {
        request.removeAllListeners("information"); // the library would take a status such as 103 for a refusal
        request.on("upgrade", (_, upgraded) => upgraded.unref()); // Deno 2.5 replaces the socket
        request.end();
      },
      maxHeaderSize,
      maxPayload: maxMessageBytes,
      perMessageDeflate: false,
      closeTimeout: 1, // no reply follows a close frame, so the requests in flight must not wait for the peer's FIN
    };
    return new WebSocket(`${origin}${pathname.replace(/\/+$/, "")}/v1/socket`, options);
  }

  private connect(): Socket {
    const { url, address: host } = this;
    if (url.protocol === "http:") return net.connect({ host, port: Number(url.port || 80) });
    // The certificate must have this name, or else the address. RFC 6066 forbids addresses and a trailing dot.
    const servername = net.isIP(hostOf(url)) ? undefined : url.hostname.replace(/\.$/, "");
    return tls.connect({ host, port: Number(url.port || 443), servername, secureContext: this.context() });
  }

  toString(): string {
    return this.url.host.includes(this.address) ? this.url.origin : `${this.url.origin} (${this.address})`;
  }
}
