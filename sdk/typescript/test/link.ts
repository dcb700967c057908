import type { Socket } from "node:net";
import { internal } from "./simulation.js";

/** Puts a latency on the real connections that are dialed until its disposal, and lets a test cut them. */
export function link(latencyMs = 0) {
  const { prototype } = internal("./gateway.js").Gateway;
  const { dial } = prototype;
  const sockets: Socket[] = [];
  prototype.dial = function (...args: unknown[]) {
    const socket = dial.apply(this, args);
    const send = socket.send.bind(socket);
    socket.send = (...args: unknown[]) => setTimeout(send, latencyMs, ...args);
    sockets.push(socket.socket);
    return socket;
  };
  return {
    cut: () => sockets.splice(0).forEach((socket) => socket.destroy()),
    [Symbol.dispose]: () => void (prototype.dial = dial),
  };
}
