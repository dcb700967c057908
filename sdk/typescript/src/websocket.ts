// A WebSocket client on a TCP or TLS socket.

import type { Socket } from "node:net";
import { Handshake } from "./handshake.js";
import { Receiver, Sender } from "./libraries.js";
import { explain, portHint } from "./remedies.js";

const { EventEmitter } = process.getBuiltinModule("node:events");

const messageLimits = { maxPayload: 64 * 2 ** 20, maxFragments: 2 ** 14, maxBufferedChunks: 2 ** 18 };

/** "refusal" or "close" is the last event. None follows a call of terminate. */
interface Events {
  refusal: [status: number, body: string];
  open: [headers: Map<string, string>];
  message: [text: string];
  close: [cause: string];
}

export class WebSocket extends EventEmitter<Events> {
  private handshake?: Handshake; // until the upgrade
  private readonly receiver = new Receiver(messageLimits);
  private readonly sender: Sender;

  constructor(
    private readonly socket: Socket,
    url: URL,
    headers: Record<string, string>,
  ) {
    super();
    socket
      .on("error", (e) => this.onError(e))
      .on("end", () => this.onDisconnect("the connection ended"))
      .on("close", () => this.onDisconnect("the connection ended"))
      .on("data", (chunk: Buffer) => {
        if (this.handshake) this.readResponse(this.handshake, chunk);
        else this.receiver.write(chunk);
      });
    this.sender = new Sender(socket);
    this.receiver
      .on("error", (e) => this.end(String(e)))
      .on("conclude", (code, reason) => this.end(`the connection ended with code ${code} ${reason}`.trim()))
      .on("ping", (data) => this.sender.pong(data, true))
      .on("message", (data) => this.emit("message", String(data)));
    this.handshake = new Handshake();
    const request = this.handshake.request(url, headers);
    // The request has the bearer token, so it waits until the peer has been verified.
    socket.once(url.protocol === "https:" ? "secureConnect" : "connect", () => {
      if (!socket.destroyed) socket.write(request);
    });
  }

  /** The number of bytes that the kernel has not taken yet. */
  get bufferedAmount(): number {
    return this.socket.writableLength;
  }

  send(text: string, written: () => void): void {
    this.sender.send(text, { fin: true, mask: true }, written);
  }

  terminate(): void {
    this.removeAllListeners();
    this.socket.destroy();
  }

  private readResponse(handshake: Handshake, chunk: Buffer): void {
    let response;
    try {
      response = handshake.read(chunk);
    } catch (e) {
      return this.end(String(e));
    }
    if (!response) return;
    if (response.status !== 101) return this.end("refused");
    this.handshake = undefined;
    this.emit("open", response.headers);
    this.receiver.write(Buffer.concat(response.chunks));
  }

  private onError(error: Error & { code?: string }): void {
    if (error.code === "ECONNRESET") this.onDisconnect(String(error));
    else this.end(explain(error));
  }

  private onDisconnect(cause: string): void {
    this.end(this.handshake ? `${cause}; ${portHint}` : cause);
  }

  /** Even a truncated refusal explains more than the cause does. */
  private end(cause: string): void {
    const refusal = this.handshake?.response;
    if (refusal) this.emit("refusal", refusal.status, String(Buffer.concat(refusal.chunks)));
    else this.emit("close", cause);
    this.terminate();
  }
}
