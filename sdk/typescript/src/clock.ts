// The clock of all leases (H1).
//
// performance.now() is precise, but stops during suspend on Linux. The wall clock then jumps ahead of it, so a forward
// jump counts as a suspend. The uptime tells a suspend from a correction of the wall clock. It only bounds the length
// of a jump, because it has whole seconds in many runtimes. A correction that counts ends leases early, which is safe.

const os = process.getBuiltinModule("node:os");
const { performance } = process.getBuiltinModule("node:perf_hooks");
const timers = process.getBuiltinModule("node:timers");

/**
 * The clocks and timers as they were when the SDK was loaded. The service counts leases in real time, so the fake
 * timers of an application's tests must neither stop the renewals nor advance the deadlines.
 */
export const realTime = {
  monotonic: performance.now.bind(performance),
  wall: Date.now,
  setTimeout: timers.setTimeout,
  clearTimeout: timers.clearTimeout,
  setImmediate: timers.setImmediate,
};

/** A smaller jump is not counted yet, which leaseEnd allows for. It exceeds the tick of the wall clock. */
const minJump = 20;

interface Interval {
  low: number;
  high: number;
}

/** Returns the bounds of the uptime's offset from the monotonic clock, which are infinite if there is no uptime. */
function uptimeOffset(): Interval {
  try {
    const before = realTime.monotonic();
    const seconds = os.uptime();
    const after = realTime.monotonic();
    const tick = Number.isInteger(seconds) ? 1000 : minJump;
    if (seconds > 0) return { low: seconds * 1000 - after, high: seconds * 1000 + tick - before };
  } catch {
    // Deno needs a permission for the uptime.
  }
  return { low: -Infinity, high: Infinity };
}

/** The offsets of the other clocks from the monotonic clock, as of the latest jump. */
let offsets: { wall: number; uptime: Interval } | undefined;
let suspended = 0;

/** Returns milliseconds on a monotonic clock that includes suspend. */
export function now(): number {
  let before, wall, after;
  do {
    before = realTime.monotonic();
    wall = realTime.wall();
    after = realTime.monotonic();
  } while (after - before > 1); // a pause between the readings would look like a jump
  offsets ??= { wall: wall - after, uptime: uptimeOffset() };
  const jump = wall - after - offsets.wall;
  if (Math.abs(jump) > minJump) {
    const uptime = uptimeOffset();
    const [least, most] = [uptime.low - offsets.uptime.high, uptime.high - offsets.uptime.low];
    suspended += Math.max(Math.min(jump, most), least, 0);
    offsets = { wall: wall - after, uptime };
  }
  return after + suspended;
}

/** The factor by which the client shortens a time that the service or an admin also counts (H2, H15). */
export const clockMargin = 0.97;

/** Returns the deadline that the response to a request sent at the given time establishes (H2). */
export function leaseEnd(sent: number, leaseForMs: number): number {
  return sent + clockMargin * leaseForMs - 25;
}
