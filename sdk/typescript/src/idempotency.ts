import { check } from "./checks.js";

const { createHash } = process.getBuiltinModule("node:crypto");

/**
 * Returns a key for a resource that cannot check fencing tokens, such as a payment API.
 *
 * The key has the form of a UUID, and is the same in every Mortise SDK. It must depend only on the work item: never on
 * the fencing token, the client, the attempt or the time. Work that recurs needs an ID for the occurrence.
 */
export function idempotencyKey(operation: string, id: string, ...moreIds: string[]): string {
  const hash = createHash("sha256");
  for (const [i, part] of [operation, id, ...moreIds].entries()) {
    check(i ? "id" : "operation", part);
    hash.update(`${Buffer.byteLength(part)}:${part},`);
  }
  const digest = hash.digest();
  digest[6] = (digest[6] & 0x0f) | 0x80; // the version and variant of RFC 9562
  digest[8] = (digest[8] & 0x3f) | 0x80;
  return digest.toString("hex", 0, 16).replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}
