// The clock of all leases (H1).
//
// performance.now() is precise, but stops during suspend on Linux. A second, coarse clock does not. The offset between
// the two is constant while the host runs, so its growth is the time spent suspended. The coarse clock is the uptime
// on Linux and Windows. Elsewhere the uptime counts whole seconds, so it is the wall clock: a step backwards is
// ignored, and a step forwards ends leases early, which is safe.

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

const hasPreciseUptime = process.platform === "linux" || process.platform === "win32";
/** An upper bound of the coarse clock's tick. A suspend is undercounted by at most this, which leaseEnd allows for. */
const resolution = 20;

let offset: number | undefined;
let suspended = 0;
/** The other clocks before the latest reading of the coarse one. */
let checked = { monotonic: NaN, wall: NaN };

/** Returns milliseconds on a monotonic clock that includes suspend. */
export function now(): number {
  const before = realTime.monotonic();
  const wall = realTime.wall();
  // The uptime costs three system calls. A suspend also advances the wall clock, so none hides within one of its ticks.
  if (wall === checked.wall && before - checked.monotonic < 1) return before + suspended;
  checked = { monotonic: before, wall };
  const coarse = hasPreciseUptime ? os.uptime() * 1000 : wall;
  const after = realTime.monotonic();
  // The true offset is in this interval, even if the process was preempted between the readings.
  const low = coarse - after;
  const high = coarse + resolution - before;
  offset ??= high;
  suspended += Math.max(low - offset, 0);
  offset = Math.min(Math.max(offset, low), high);
  return after + suspended;
}

/** The factor by which the client shortens a time that the service or an admin also counts (H2, H15). */
export const clockMargin = 0.97;

/** Returns the deadline that the response to a request sent at the given time establishes (H2). */
export function leaseEnd(sent: number, leaseForMs: number): number {
  return sent + clockMargin * leaseForMs - 25;
}
