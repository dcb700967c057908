// Spreads bursts of work over several turns of the event loop. Any number of calls can start, time out or be aborted
// together, and no renewal is sent or received until the turn ends.

import { realTime } from "./clock.js";
import { List } from "./list.js";

/** A task and the promise callbacks that it causes take up to about 100 µs. */
const tasksPerTurn = 1000;

// All clients share the event loop, and so this state.
const backlog = new List<() => void>();
let remaining = tasksPerTurn;

/** Runs a task, which must be a new function and must not throw. That is at once, unless many have preceded it. */
export function inTurn(task: () => void): void {
  if (remaining > 0 && !backlog.first) {
    remaining--;
    return task();
  }
  if (!backlog.first) realTime.setImmediate(runBacklog);
  backlog.push(task);
}

function runBacklog(): void {
  for (remaining = tasksPerTurn; remaining > 0 && backlog.first; remaining--) {
    const task = backlog.first;
    task();
    backlog.delete(task); // only now, so that a nested task does not schedule a second run
  }
  if (backlog.first) realTime.setImmediate(runBacklog);
}

/** Calls an async function as a task. */
export function startInTurn<T>(operation: () => Promise<T>): Promise<T> {
  return new Promise((resolve) => inTurn(() => resolve(operation())));
}
