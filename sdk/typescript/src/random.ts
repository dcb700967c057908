// Random numbers that differ between copies of a process (H8).

const { randomFillSync } = process.getBuiltinModule("node:crypto");
const { closeSync, openSync, readSync } = process.getBuiltinModule("node:fs");

const device = "/dev/urandom";
const word = new BigUint64Array(1);

/** Fills `word` from the kernel, and reports whether it could. */
function readDevice(): boolean {
  // Without the permission, Deno would block at a prompt.
  const permission = (globalThis as any).Deno?.permissions.querySync({ name: "read", path: device }).state ?? "granted";
  if (process.platform === "win32" || permission !== "granted") return false;
  try {
    const fd = openSync(device, "r");
    try {
      return readSync(fd, word) === word.byteLength;
    } finally {
      closeSync(fd);
    }
  } catch {
    return false;
  }
}

/**
 * Returns a number from 1 to `max`. The generators of node:crypto keep their state in the process, so a snapshot copies
 * that state. Where the device cannot be read, the time in nanoseconds tells the copies apart.
 */
export function freshRandom(max: number): number {
  if (!readDevice()) randomFillSync(word)[0] ^= process.hrtime.bigint();
  return Number(word[0] % BigInt(max)) + 1;
}
