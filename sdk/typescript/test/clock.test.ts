// The lease clock (H1), in a process whose clocks the test controls.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";

/** Advances the clocks of a host. A suspend stops only the monotonic clock, and a step moves only the wall clock. */
type Event = { run?: number; suspend?: number; step?: number };

/** Returns how far the lease clock advances in each event. `uptime` is an expression of the precise `seconds`. */
function advances(uptime: string, events: Event[]): number[] {
  const program = `
    import { createRequire } from "node:module";
    import os from "node:os";
    let [monotonic, boot, wall] = [50, 1_234_567, 1e12];
    performance.now = () => monotonic;
    Date.now = () => wall;
    os.uptime = () => ((seconds) => { ${uptime} })(boot / 1000);
    const { now } = createRequire(import.meta.resolve("mortise-lock"))("./clock.js");
    console.log(JSON.stringify(${JSON.stringify(events)}.map(({ run = 0, suspend = 0, step = 0 }) => {
      const start = now();
      for (let i = 0; i < run; i++, now()) [monotonic, boot, wall] = [monotonic + 1, boot + 1, wall + 1];
      [boot, wall] = [boot + suspend, wall + suspend + step];
      return now() - start;
    })));`;
  return JSON.parse(execFileSync(process.execPath, ["--input-type=module", "-e", program], { encoding: "utf8" }));
}

const hour = 3_600_000;

for (const [title, uptime, costOfStep] of [
  ["hundredths of a second", "return Math.floor(seconds * 100) / 100", 30],
  ["whole seconds, as in Bun and Deno", "return Math.floor(seconds)", 2100],
  ["no permission", "throw new Error()", hour],
  ["a constant of zero", "return 0", hour],
] as const) {
  test(`the lease clock with an uptime that has ${title}`, () => {
    const [run, shortSuspend, forwards, suspend, backwards, laterRun] = advances(uptime, [
      { run: 10_000 },
      { suspend: 300 },
      { step: hour },
      { suspend: 5300 },
      { step: -hour },
      { run: 5000 },
    ]);
    assert.deepEqual([run, shortSuspend, suspend, backwards, laterRun], [10_000, 300, 5300, 0, 5000]);
    assert.ok(forwards >= 0 && forwards <= costOfStep, `a step of the wall clock costs ${forwards} ms`);
  });
}

test("the uptime reveals a suspend after which the wall clock is set back", () => {
  const [advance] = advances("return Math.floor(seconds * 100) / 100", [{ suspend: 5000, step: -hour }]);
  assert.ok(advance >= 4970 && advance <= 5000, `${advance} ms`);
});
