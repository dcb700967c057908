// Finds the server for DevServer. The Java and Python SDKs search in the same order.

import { MortiseError } from "./errors.js";

const { statSync } = process.getBuiltinModule("node:fs");
const { createRequire } = process.getBuiltinModule("node:module");
const { delimiter, resolve } = process.getBuiltinModule("node:path");

const serverPackage = "@mortise-lock/test-server";
const platforms = ["linux-x64", "linux-arm64", "darwin-x64", "darwin-arm64"];

/** Returns MORTISE_BIN, or else the binary of the test-server package, or else mortise in the PATH. */
export function findBinary(): string {
  const platform = `${process.platform}-${process.arch}`;
  const binary = process.env.MORTISE_BIN?.trim() || packagedBinary(platform) || binaryInPath();
  if (binary) return binary;
  if (!platforms.includes(platform)) {
    throw new MortiseError(
      `there is no test server for ${platform}; run the tests on Linux (also in WSL) or macOS, on amd64 or arm64`,
    );
  }
  throw new MortiseError(
    `cannot find the test server; install ${serverPackage} on this platform (${platform}) with its optional ` +
      "dependencies, set MORTISE_BIN, or add mortise to the PATH",
  );
}

function packagedBinary(platform: string): string | undefined {
  // The SDK does not declare the package, because production installs would include even an optional peer dependency.
  // A strict package manager therefore shows it only to the application, which is usually in the working directory.
  let manifest = resolveFrom(resolve("package.json"), `${serverPackage}/package.json`);
  // An ES module bundle has no __filename.
  if (typeof __filename === "string") manifest ??= resolveFrom(__filename, `${serverPackage}/package.json`);
  if (!manifest) return undefined;
  const binary = resolveFrom(manifest, `${serverPackage}-${platform}/bin/mortise`);
  if (!binary) return undefined;

  const serverVersion = createRequire(manifest)(manifest).version;
  const { version } = require("../package.json");
  if (serverVersion !== version) {
    throw new MortiseError(
      `${serverPackage} ${serverVersion} does not match mortise-lock ${version}; use the same version of both`,
    );
  }
  return binary;
}

function resolveFrom(file: string, request: string): string | undefined {
  try {
    return createRequire(file).resolve(request);
  } catch (e) {
    if ((e as NodeJS.ErrnoException).code === "MODULE_NOT_FOUND") return undefined;
    throw e;
  }
}

function binaryInPath(): string | undefined {
  const directories = process.env.PATH?.split(delimiter) ?? [];
  return directories.map((directory) => resolve(directory, "mortise")).find(isExecutable);
}

function isExecutable(file: string): boolean {
  try {
    const stats = statSync(file);
    return stats.isFile() && (stats.mode & 0o111) !== 0;
  } catch {
    return false;
  }
}
