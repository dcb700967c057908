// How DevServer finds its binary. `make release-test` installs the real packages.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";

const require = createRequire(import.meta.url);

test("DevServer prefers MORTISE_BIN to the package, and the package to the PATH", async (t) => {
  const project = mkdtempSync(join(tmpdir(), "project-"));
  t.after(() => rmSync(project, { recursive: true }));
  const env: NodeJS.ProcessEnv = { PATH: join(project, "bin") };

  function write(file: string, text: string) {
    mkdirSync(dirname(join(project, file)), { recursive: true });
    writeFileSync(join(project, file), text, { mode: 0o755 });
  }
  // The exit status shows which program DevServer has chosen.
  const writeProgram = (file: string, status: number) => write(file, `#!/bin/sh\nexit ${status}\n`);
  // Each start has its own process, because Node.js caches what it has resolved.
  function start(prelude = "") {
    const args = ["-e", `${prelude}; require(process.argv[1]).DevServer.start()`];
    return promisify(execFile)(process.execPath, [...args, require.resolve("mortise-lock/testing")], {
      cwd: project,
      env,
    });
  }

  await assert.rejects(start(), /install @mortise-lock\/test-server/);
  await assert.rejects(start("Object.defineProperty(process, 'arch', { value: 's390x' })"), /no test server .*s390x/);
  writeProgram("bin/mortise", 13);
  await assert.rejects(start(), /status 13/);

  // As with pnpm, only the package that the user installs can see the package of the platform.
  const directory = "node_modules/@mortise-lock/test-server";
  writeProgram(`${directory}/${directory}-${process.platform}-${process.arch}/bin/mortise`, 12);
  write(`${directory}/package.json`, JSON.stringify({ version: "0.0.1" }));
  await assert.rejects(start(), /0\.0\.1 does not match/);
  write(`${directory}/package.json`, JSON.stringify({ version: require("mortise-lock/package.json").version }));
  await assert.rejects(start(), /status 12/);

  writeProgram("configured", 11);
  env.MORTISE_BIN = join(project, "configured");
  await assert.rejects(start(), /status 11/);
});
