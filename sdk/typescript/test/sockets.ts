// The server side of the socket, for tests with scripted replies.

import http from "node:http";
import { type WebSocket, WebSocketServer } from "ws";

interface Envelope {
  id: number;
  method: string;
  body: any;
}

export type Respond = (call: Envelope, socket: WebSocket) => unknown;

/** The largest window of a gateway, so that flow control delays no scripted call. */
const window = 1024;

/** Returns a server that replies to each call with the result of `respond`, which may have a field `status`. */
export function socketServer(respond: Respond) {
  const server = http.createServer();
  const sockets = new WebSocketServer({ server, maxPayload: 2 * 2 ** 20 });
  sockets.on("headers", (headers) => headers.push("Mortise-Cluster-Id: c"));
  sockets.on("connection", (socket) => {
    const reply = async (call: Envelope) => {
      const body: any = (await respond(call, socket)) ?? {};
      socket.send(JSON.stringify([{ id: call.id, status: body.status ?? 200, body, window }]));
    };
    socket.on("message", (message) => {
      for (const call of JSON.parse(String(message))) if (!call.abort) void reply(call);
    });
  });
  server.on("connection", (socket) => socket.unref());
  return Object.assign(server, { sockets });
}
