// The conformance driver. ops/test/conformance/doc.go defines its protocol.

import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, type Grant, HeldError, LostError, type Mode, UnavailableError } from "mortise-lock";

interface Command {
  id: number;
  op: "acquire" | "release";
  name: string;
  mode: Mode;
  limit?: number;
  timeout_ms: number;
  try: boolean;
  min_hold_ms?: number;
  max_hold_ms?: number;
  max_suspend_ms?: number;
  continue_fenced?: boolean;
  signal: boolean;
}

const now = () => Number(process.hrtime.bigint() / 1000n);

/** Returns the end of the time in which the client acted as holder. */
async function watch(grant: Grant, command: Command, stop: AbortSignal, heldUntil: number): Promise<number> {
  const { signal } = grant;
  if (command.signal) {
    if (!stop.aborted && !signal.aborted) await Promise.race([once(signal, "abort"), once(stop, "abort")]);
    return now();
  }
  for (let checked = now(); grant.valid && grant.signal === signal; checked = now()) {
    heldUntil = checked;
    if (stop.aborted) break;
    await sleep(10);
  }
  return heldUntil;
}

function stopReason(grant: Grant): string {
  try {
    grant.check();
    return "";
  } catch (e) {
    return (e as LostError).reason;
  }
}

async function hold(client: Client, command: Command, stop: AbortSignal) {
  const emit = (event: string, fields = {}) => {
    console.log(JSON.stringify({ id: command.id, event, at_us: now(), ...fields }));
  };
  const acquiring = new AbortController();
  const timer = setTimeout(() => acquiring.abort(), command.timeout_ms);
  stop.addEventListener("abort", () => acquiring.abort());
  let grant: Grant;
  try {
    grant = await client.lock(command.name, {
      ...{ mode: command.mode, limit: command.limit, maxHoldMs: command.max_hold_ms, signal: acquiring.signal },
      minHoldMs: command.min_hold_ms,
      maxSuspendMs: command.max_suspend_ms,
      continueFenced: command.continue_fenced,
      ...{ timeoutMs: command.try ? 0 : undefined, onSuspect: () => emit("suspect") },
    });
  } catch (e) {
    const expected = e === acquiring.signal.reason || e instanceof HeldError || e instanceof UnavailableError;
    return emit("abandoned", { error: expected ? "" : String(e) });
  } finally {
    clearTimeout(timer);
  }
  let heldUntil = now();
  emit("granted", { at_us: heldUntil, token: grant.token, lost: !grant.valid });
  for (;;) {
    const { signal } = grant;
    heldUntil = await watch(grant, command, stop, heldUntil);
    if (stop.aborted || signal.reason?.reason !== "suspended") break;
    emit("suspended", { at_us: heldUntil });
    await grant.resumed({ signal: stop }).catch(() => {});
    heldUntil = now();
    if (stop.aborted || !grant.valid) break;
    emit("resumed", { at_us: heldUntil, token: grant.token });
  }
  emit("ended", { at_us: heldUntil, reason: stopReason(grant) });
  try {
    emit("released", { confirmed: await grant.release() });
  } catch (e) {
    emit("released", { lost: true, error: e instanceof LostError && e.reason !== "forced" ? "" : String(e) });
  }
}

const [name, ttlMs] = process.argv.slice(2);
await using client = Client.fromEnv({ name, ttlMs: Number(ttlMs) });
console.log(JSON.stringify({ event: "started" }));
const stops = new Map<number, AbortController>();
for await (const line of createInterface({ input: process.stdin })) {
  const command: Command = JSON.parse(line);
  if (command.op === "acquire") {
    const stop = new AbortController();
    stops.set(command.id, stop);
    void hold(client, command, stop.signal);
  } else {
    stops.get(command.id)?.abort();
    stops.delete(command.id);
  }
}
