// The handles of reservations.

import type { ReservationFields } from "./api.js";
import { check } from "./checks.js";
import { InvalidError } from "./errors.js";
import { freshRandom } from "./random.js";

const { createHash } = process.getBuiltinModule("node:crypto");

/** Returns a random number from 1 to 2^53-1. */
export function newKey(): number {
  return freshRandom(Number.MAX_SAFE_INTEGER);
}

export function formatHandle(name: string, token: number, key: number): string {
  const text = `mr1.${Buffer.from(name).toString("base64url")}.${token}.${key}`;
  return `${text}.${createHash("sha256").update(text).digest("hex").slice(0, 8)}`;
}

/** Returns the name and the fields of a claim. The service checks their limits. */
export function parseHandle(handle: string): [string, ReservationFields] {
  check("handle", handle);
  const [text, encoded = "", token, key] = /^mr1\.([\w-]+)\.([1-9]\d*)\.([1-9]\d*)\.\w+$/.exec(handle.trim()) ?? [];
  const name = Buffer.from(encoded, "base64url").toString();
  if (formatHandle(name, Number(token), Number(key)) !== text) {
    throw new InvalidError("malformed or truncated reservation handle");
  }
  return [name, { claim: Number(token), reservation_key: Number(key) }];
}
