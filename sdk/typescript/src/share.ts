// Client.share. docs/internals/sets.md defines the algorithm.

import { discard } from "./acquiring.js";
import { realTime } from "./clock.js";
import { HeldError, InvalidError, MortiseError, QuotaError, UnavailableError } from "./errors.js";
import { hasReason } from "./failures.js";
import type { Grant } from "./grant.js";
import { refreshOnRead } from "./hold.js";
import type { LockOptions } from "./lock-options.js";
import type { Log } from "./options.js";
import type { ListedLock, LockInfo, ReadOptions } from "./reads.js";
import { type PartitionWork, runLeader } from "./scope.js";
import { shuffled } from "./sets.js";
import { onAbort, whenAborted } from "./waiting.js";

export const maxPartitions = 10_000;
export const membersSuffix = "/members";

/** Bounds how long a free partition can go unnoticed. */
const maxPauseMs = 1000;
/** How long a stuck function can keep the other partitions of a leaving worker without an owner. */
const graceMs = 10_000;

/** One call of share, and what it needs from its client. */
export interface Worker<T> {
  group: string;
  partitions: number;
  work: PartitionWork<T>;
  options: LockOptions;
  closed: AbortSignal;
  log: Log;
  /** Returns a grant that is still unused. */
  lock(name: string, options: LockOptions): Promise<Grant>;
  watch(name: string, options: ReadOptions): AsyncIterable<LockInfo>;
  list(prefix: string, options: ReadOptions): AsyncIterable<ListedLock>;
}

/** The end of the call, or undefined if the worker must join again. */
type Outcome<T> = { result: T } | { error: unknown } | undefined;

const isTemporary = (e: unknown) => [HeldError, UnavailableError, QuotaError].some((kind) => e instanceof kind);

function mismatch({ group, partitions }: Worker<unknown>): InvalidError {
  const problem = `this worker has ${partitions} partitions, but the group "${group}" runs with another number`;
  return new InvalidError(`${problem}; stop all its workers before you change the number`, "LIMIT_MISMATCH");
}

/** Older members get the remainder, so no quota rises in a join and no quota falls in an exit. */
export function quotaOf(partitions: number, tokens: number[], own: number): number {
  const rank = tokens.filter((token) => token < own).length;
  return tokens.includes(own) ? Math.ceil((partitions - rank) / tokens.length) : 0;
}

export async function share<T>(worker: Worker<T>): Promise<T> {
  // A lock-delay or a maximum hold of the membership would stop the whole group.
  const { timeoutMs, signal, maxSuspendMs } = worker.options;
  const joining = { mode: "counted", limit: worker.partitions, timeoutMs, signal, maxSuspendMs } as const;
  for (;;) {
    const membership = await worker.lock(worker.group + membersSuffix, joining).catch((e) => {
      throw hasReason(e, "LIMIT_MISMATCH") ? mismatch(worker) : e;
    });
    const outcome = await new Member(worker, membership).run();
    if (outcome && "error" in outcome) throw outcome.error;
    if (outcome) return outcome.result;
    worker.log("info", `joining the group "${worker.group}" again`);
  }
}

/** A worker during one hold of the group's semaphore. */
class Member<T> {
  private readonly stop = new AbortController();
  private outcome: Outcome<T>;
  private readonly tasks = new Map<number, Promise<void>>(); // by partition, until the lock has been released
  private readonly kept = new Map<number, AbortController>(); // the tasks that are not stopping, oldest first
  private free: number[] = []; // the partitions that the last search has found and that are yet to be tried
  private quota = 0;
  private minPauseMs = 0;
  private pauseMs = 0;
  private pause?: NodeJS.Timeout; // precedes the next search
  private searching = false;

  constructor(
    private readonly worker: Worker<T>,
    private readonly membership: Grant,
  ) {}

  async run(): Promise<Outcome<T>> {
    const { worker, membership } = this;
    membership.enter(); // Client.close must not end it before the tasks
    void whenAborted(membership.hold.ended).then(() => this.end(undefined, membership.signal.reason));
    const signals = [worker.options.signal, worker.closed];
    const unsubscribe = onAbort(signals, (signal) => this.fail(signal.reason));
    for (const signal of signals) if (signal?.aborted) this.fail(signal.reason);
    this.watch().catch((e) => this.fail(e));
    await whenAborted(this.stop.signal);
    unsubscribe();
    // The membership ends last, so that workers with another number of partitions cannot start beside a task.
    const grace = realTime.setTimeout(() => discard(membership), graceMs);
    await Promise.all(this.tasks.values());
    realTime.clearTimeout(grace);
    await membership.release().catch(() => {});
    return this.outcome;
  }

  private end(outcome: Outcome<T>, reason: unknown): void {
    if (this.stop.signal.aborted) return;
    this.outcome = outcome;
    this.stop.abort();
    realTime.clearTimeout(this.pause);
    for (const task of this.kept.values()) task.abort(reason);
  }

  private fail(error: unknown): void {
    this.end({ error }, error);
  }

  private async watch(): Promise<void> {
    const { worker, membership } = this;
    for await (const { holders, limit } of worker.watch(membership.name, { signal: this.stop.signal })) {
      const quota = quotaOf(worker.partitions, holders.map((holder) => holder.token), membership.token);
      if (quota > 0 && limit !== worker.partitions) throw mismatch(worker); // an admin has changed the limit
      // Workers that start together all search, so the pause grows with their number.
      this.minPauseMs = Math.min(Math.max(2 * holders.length, 50), 400);
      if (quota > this.quota) this.resetSearch();
      this.quota = quota;
      this.balance();
    }
  }

  private resetSearch(pauseMs = this.minPauseMs): void {
    realTime.clearTimeout(this.pause);
    [this.pause, this.pauseMs, this.free] = [undefined, pauseMs, []];
  }

  /** Stops the newest tasks above the quota, and starts tasks below it. */
  private balance(): void {
    if (this.stop.signal.aborted) return;
    for (const [partition, task] of this.kept.size > this.quota ? [...this.kept].slice(this.quota) : []) {
      this.kept.delete(partition);
      task.abort(new MortiseError(`partition ${partition} is moving to another worker`, "REBALANCED"));
    }
    while (this.kept.size < this.quota && this.free.length > 0) this.start(this.free.pop()!);
    if (this.kept.size >= this.quota || this.pause || this.searching) return;
    this.pause = realTime.setTimeout(() => this.search(), (this.pauseMs * (1 + Math.random())) / 2);
  }

  private async search(): Promise<void> {
    const { group, partitions } = this.worker;
    const inUse = new Set<string>();
    [this.pause, this.searching] = [undefined, true];
    try {
      for await (const { name } of this.worker.list(`${group}/`, { signal: this.stop.signal })) inUse.add(name);
    } catch (e) {
      if (!isTemporary(e)) this.fail(e); // an incomplete list only costs tries
    }
    this.searching = false;
    this.free = shuffled(partitions, (partition) => !this.tasks.has(partition) && !inUse.has(`${group}/${partition}`));
    this.pauseMs = this.free.length > 0 ? this.minPauseMs : Math.min(2 * this.pauseMs, maxPauseMs);
    this.balance();
  }

  private start(partition: number): void {
    const task = new AbortController();
    const signal = refreshOnRead(task.signal, () => this.worker.options.signal?.aborted); // it may belong to a grant
    this.kept.set(partition, task);
    const done = this.own(partition, signal).catch((e) => signal.aborted || this.fail(e));
    const forget = () => {
      this.tasks.delete(partition);
      this.kept.delete(partition);
      this.balance();
    };
    this.tasks.set(partition, done.then(forget));
  }

  /** Tries to lock a partition, and works on it for one term. */
  private async own(partition: number, signal: AbortSignal): Promise<void> {
    const { group, work, options, log, lock } = this.worker;
    const grant = await lock(`${group}/${partition}`, { ...options, timeoutMs: 0, signal }).catch((e) => {
      if (e instanceof QuotaError) {
        log("warn", `partition "${group}/${partition}" has no worker: ${e.message}`);
        this.resetSearch(maxPauseMs); // the quota would reject the other free partitions too
      }
      if (!isTemporary(e)) throw e;
    });
    if (!grant) return;
    const term = runLeader(grant, (_, stop) => work(partition, grant, stop), log, signal);
    const finished = await term.finally(() => this.resetSearch());
    if (finished) this.end(finished, new MortiseError(`the work on partition ${partition} has ended the share`));
  }
}
