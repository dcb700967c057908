// The opening handshake of a WebSocket (RFC 6455), without I/O. It does not use the client of node:http, which cannot
// upgrade a request in Bun before 1.4.

import { HTTPParser } from "./libraries.js";
import { portHint } from "./remedies.js";

const { createHash, randomBytes } = process.getBuiltinModule("node:crypto");

/** It leaves room for the cookies and tracing headers that proxies add. */
const maxResponseBytes = 2 ** 20;
const acceptSuffix = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/** With this result of the callback for headers, the parser leaves the remaining bytes unread. */
const stopParsing = 2;

export interface Response {
  status: number;
  /** The first value of each header, by its name in lower case. */
  headers: Map<string, string>;
  /** The body of a refusal, or the bytes that have followed status 101. */
  chunks: Buffer[];
}

export class Handshake {
  /** The final response, as far as it has been read. */
  response?: Response;
  private complete = false;
  private bytes = 0;
  private readonly key = randomBytes(16).toString("base64");
  private readonly parser = new HTTPParser(HTTPParser.RESPONSE);

  constructor() {
    HTTPParser.maxHeaderSize = this.parser.maxHeaderSize = Infinity; // read has the limit
    this.parser[HTTPParser.kOnHeadersComplete] = ({ statusCode, headers }) => this.onHeaders(statusCode, headers);
    this.parser[HTTPParser.kOnBody] = (chunk, _, length) => {
      if (!(length > 0)) throw new Error("the handshake's response has an invalid length"); // the parser could loop
      this.response?.chunks.push(chunk);
    };
    this.parser[HTTPParser.kOnMessageComplete] = () => (this.complete = !!this.response);
  }

  /** Returns the request. The caller must have validated the values of its headers. */
  request(url: URL, headers: Record<string, string>): Buffer {
    const lines = [
      `GET ${url.pathname} HTTP/1.1`,
      `Host: ${url.host}`,
      "Connection: Upgrade",
      "Upgrade: websocket",
      "Sec-WebSocket-Version: 13",
      `Sec-WebSocket-Key: ${this.key}`,
      "Accept-Encoding: identity",
      ...Object.entries(headers).map(([name, value]) => `${name}: ${value}`),
    ];
    return Buffer.from(`${lines.join("\r\n")}\r\n\r\n`, "latin1");
  }

  /** Takes the next bytes, and returns the response once it is complete. It throws if the response is invalid. */
  read(chunk: Buffer): Response | undefined {
    this.bytes += chunk.length;
    if (this.bytes > maxResponseBytes) throw new Error("the handshake's response exceeds 1 MiB");
    const consumed = this.parser.execute(chunk);
    if (typeof consumed !== "number") {
      throw new Error(`the handshake's response is not HTTP/1: ${consumed.message}; ${portHint}`);
    }
    if (this.response?.status === 101) this.response.chunks.push(chunk.subarray(consumed));
    return this.complete ? this.response : undefined;
  }

  private onHeaders(status: number, fields: string[]): number | undefined {
    if (this.response) return stopParsing;
    if (status < 200 && status !== 101) return undefined; // an interim response
    const headers = new Map<string, string>();
    for (let i = fields.length - 2; i >= 0; i -= 2) headers.set(fields[i].toLowerCase(), fields[i + 1]);
    if (status === 101) this.checkUpgrade(headers);
    this.response = { status, headers, chunks: [] };
    return status === 101 ? stopParsing : undefined;
  }

  private checkUpgrade(headers: Map<string, string>): void {
    const accept = createHash("sha1").update(this.key + acceptSuffix).digest("base64");
    if (headers.get("upgrade")?.toLowerCase() !== "websocket" || headers.get("sec-websocket-accept") !== accept) {
      throw new Error("the handshake's response has a wrong Upgrade or Sec-WebSocket-Accept header");
    }
  }
}
