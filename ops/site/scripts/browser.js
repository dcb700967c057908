import { existsSync } from "node:fs";
import path from "node:path";
import { chromium } from "playwright-core";

/** Starts the program that CHROMIUM names, or else `chromium`, without a window. */
export function launchBrowser() {
  const program = process.env.CHROMIUM || "chromium";
  const executablePath = process.env.PATH.split(path.delimiter)
    .map((directory) => path.resolve(directory, program))
    .find((file) => existsSync(file));
  if (!executablePath) throw new Error(`${program} was not found: install Chromium, or set CHROMIUM to Chrome's path`);
  // Hinting would make the widths of texts depend on the machine.
  return chromium.launch({ executablePath, args: ["--font-render-hinting=none"] });
}
