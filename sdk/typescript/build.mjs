// Replaces the compiler's ws.js with a bundle of that library: node build.mjs DIR
//
// As a dependency, ws would break ESM bundles, which have no `require` for the modules of Node.js. Jest with jsdom
// would load its stub for browsers, and Bun a substitute that cannot choose the address to dial.

import { readFileSync, rmSync } from "node:fs";
import { isBuiltin } from "node:module";
import { resolve } from "node:path";
import { build } from "esbuild";

const output = process.argv[2];
const library = resolve(import.meta.dirname, "node_modules/ws");
const { version } = JSON.parse(readFileSync(resolve(library, "package.json")));

/** Loads the modules of Node.js as the rest of the SDK does, in a way that the application's bundler ignores. */
const builtins = {
  name: "builtins",
  setup({ onResolve, onLoad }) {
    onResolve({ filter: /./ }, ({ path }) => (isBuiltin(path) ? { path, namespace: "builtin" } : undefined));
    onLoad({ filter: /./, namespace: "builtin" }, ({ path }) => ({
      contents: `module.exports = process.getBuiltinModule("${path}");`,
    }));
  },
};

await build({
  stdin: { contents: `exports.WebSocket = require("./lib/websocket.js");`, resolveDir: library },
  absWorkingDir: library,
  outfile: resolve(output, "ws.js"),
  bundle: true,
  platform: "node",
  plugins: [builtins],
  // These remove the optional native addons.
  define: { "process.env.WS_NO_BUFFER_UTIL": "true", "process.env.WS_NO_UTF_8_VALIDATE": "true" },
  banner: { js: `/*! ws ${version}\n\n${readFileSync(resolve(library, "LICENSE"))}*/` },
});
rmSync(resolve(output, "ws.d.ts"), { force: true });
