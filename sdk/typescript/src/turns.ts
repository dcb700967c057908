// Spreads bursts of work over several turns of the event loop. Any number of calls can start, time out or be aborted
// together, and no renewal is sent or received until the turn ends.

import { now, realTime } from "./clock.js";
import { List } from "./list.js";

type Task = () => void;

/**
 * Runs a task, which must be a new function and must not throw. That is at once, unless many have preceded it. At the
 * time `until`, which is the limit of its call, the task passes those that are not overdue.
 */
type Runner = (task: Task, until?: number) => void;

/** No backlog lasts this long, so a later limit needs no timer. */
const maxBacklogMs = 600_000;

function newRunner(tasksPerTurn: number): Runner {
  const backlog = new List<Task>();
  const overdue = new List<Task>(); // a part of the backlog
  const timers = new Map<Task, NodeJS.Timeout>();
  let remaining = tasksPerTurn;

  function runBacklog(): void {
    for (remaining = tasksPerTurn; remaining > 0 && backlog.first; remaining--) {
      const task = overdue.first ?? backlog.first;
      overdue.delete(task);
      realTime.clearTimeout(timers.get(task));
      timers.delete(task);
      task();
      backlog.delete(task); // only now, so that a nested task does not schedule a second run
    }
    if (backlog.first) realTime.setImmediate(runBacklog);
  }

  return (task, until = Infinity) => {
    if (remaining > 0 && !backlog.first) {
      remaining--;
      return task();
    }
    if (!backlog.first) realTime.setImmediate(runBacklog);
    backlog.push(task);
    const left = until < Infinity ? until - now() : Infinity;
    if (left <= 0) overdue.push(task);
    else if (left < maxBacklogMs) timers.set(task, realTime.setTimeout(() => overdue.push(task), left).unref());
  };
}

// All clients share the event loop, and so the runners. A task and its promise callbacks take up to about 100 µs.
export const inTurn = newRunner(500);
/** Started work, such as a release or a poll, must not spend its time limit behind a burst of new acquires. */
export const inStartedTurn = newRunner(500);
/** Each fast lock has its own renewals. They must neither wait for calls, nor delay the renewals of a session. */
export const inFastTurn = newRunner(1000);

/** Resolves as a task. Unlike startInTurn, it keeps the async context of its caller. */
export function turn(until: number): Promise<void> {
  return new Promise((resolve) => inTurn(resolve, until));
}

/** Calls an async function as a task. */
export function startInTurn<T>(operation: () => Promise<T>, until: number): Promise<T> {
  return new Promise((resolve) => inTurn(() => resolve(operation()), until));
}
