// In the package, this module is a copy of the library; see build.mjs.

export { WebSocket } from "ws";
