// Timers and signals. Those of the client do not keep the process alive, and neither do its sockets, so that an outage
// cannot prevent the end of a program. A held lock does, and so does anything that is passed to keepAlive. Node.js
// itself always waits for a pending connect or DNS lookup.

import { realTime } from "./clock.js";

export type Signals = (AbortSignal | undefined)[];

/** The longest delay of setTimeout, about 25 days. A longer one would fire at once. */
const maxTimerMs = 2 ** 31 - 1;

/** How long a cancel or release that has no caller can delay the end of the process. It exceeds an election. */
export const cleanupGraceMs = 3000;

/** Calls `listener` when one of the signals aborts. Unlike AbortSignal.any, it can be undone, and retains nothing. */
export function onAbort(signals: Signals, listener: () => void): () => void {
  for (const signal of signals) signal?.addEventListener("abort", listener);
  return () => signals.forEach((signal) => signal?.removeEventListener("abort", listener));
}

/** Resolves after ms, at most maxTimerMs, or as soon as one of the signals aborts. */
export async function sleep(ms: number, ...signals: Signals): Promise<void> {
  if (signals.some((signal) => signal?.aborted)) return;
  await new Promise<void>((resolve) => {
    const wake = () => {
      realTime.clearTimeout(timer);
      unsubscribe();
      resolve();
    };
    const timer = realTime.setTimeout(wake, Math.min(Math.max(Math.ceil(ms), 1), maxTimerMs)).unref();
    const unsubscribe = onAbort(signals, wake);
  });
}

/** Settles like `operation`, and keeps the process alive until then, but for at most `limitMs`. */
export function keepAlive<T>(operation: Promise<T>, limitMs = Infinity): Promise<T> {
  let timer: NodeJS.Timeout | undefined;
  const start = (ms: number) => {
    if (ms > 0) timer = realTime.setTimeout(() => start(ms - maxTimerMs), Math.min(ms, maxTimerMs));
  };
  start(limitMs);
  return operation.finally(() => realTime.clearTimeout(timer));
}
