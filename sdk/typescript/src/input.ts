// Text that a person saves or types: files, tokens and environment variables. The other SDKs have the same rules.

import { InvalidError } from "./errors.js";

const { closeSync, openSync, readSync } = process.getBuiltinModule("node:fs");
const { TextDecoder } = process.getBuiltinModule("node:util"); // jsdom lacks the global

const maxTokenFile = 64 << 10;
const maxPemFile = 1 << 20;
const markedEncodings: Record<number, string> = { 0xfe: "utf-16be", 0xff: "utf-16le" }; // UTF-8 has neither byte
const notUtf8 = "is not UTF-8 text; save the file as UTF-8";

const tokenFaults: [(token: string) => boolean, string][] = [
  [(token) => token.includes("\0") || token.includes("\ufffd"), notUtf8],
  [(token) => /^["'`]|["'`]$/.test(token), "is in quotes; remove them"],
  [(token) => /^bearer[ \t]/i.test(token), 'starts with "Bearer"; remove that word'],
  [(token) => /[\r\n]/.test(token), "has more than one line"],
  [(token) => /[^!-~]/.test(token), "must be printable ASCII without spaces"],
];

/** A header with a colon marks an encrypted key. */
const pemBlocks = {
  certificate: /^\ufeff?-----BEGIN [A-Z0-9 ]*CERTIFICATE-----/m,
  "unencrypted private key": /^\ufeff?-----BEGIN (?!ENCRYPTED)[A-Z0-9 ]*PRIVATE KEY-----[^:-]+-----END/m,
};

/** Returns a file without its byte order mark. Invalid bytes become U+FFFD, because a PEM comment may have them. */
function readText(path: string, limit: number): string {
  const content = new Uint8Array(limit + 1);
  const file = openSync(path, "r");
  try {
    for (let length = 0; length <= limit; ) {
      const count = readSync(file, content.subarray(length));
      if (count === 0) return new TextDecoder(markedEncodings[content[0]]).decode(content.subarray(0, length));
      length += count;
    }
  } finally {
    closeSync(file);
  }
  const size = limit >= 1 << 20 ? `${limit >> 20} MiB` : `${limit >> 10} KiB`;
  throw new Error(`${path} is larger than the limit of ${size}`);
}

/** Returns a file that has a PEM block of a kind. Node.js would ignore a file without any block. */
export function readPem(path: string, kind: keyof typeof pemBlocks): string {
  const text = readText(path, maxPemFile);
  if (pemBlocks[kind].test(text)) return text;
  throw new Error(`${path} ${text.includes("\0") ? `${notUtf8}, in PEM format` : `has no ${kind} in PEM format`}`);
}

/** Returns the trimmed token, which may be empty. An error starts with `prefix`, and never contains the token. */
export function parseToken(text: string, prefix = ""): string {
  const token = text.trim(); // also removes U+FEFF
  const fault = tokenFaults.find(([applies]) => applies(token));
  if (fault) throw new Error(`${prefix}the token ${fault[1]}`);
  return token;
}

function readToken(path: string): string {
  const token = parseToken(readText(path, maxTokenFile), `${path}: `);
  if (!token) throw new Error(`${path}: the token is empty`);
  return token;
}

/** Returns a source of tokens. It keeps the last valid token, because another process may be rewriting the file. */
export function tokenFromFile(path: string): () => string {
  let last = "";
  return () => {
    try {
      last = readToken(path);
    } catch (e) {
      if (!last) throw e;
    }
    return last;
  };
}

/** Returns a trimmed environment variable, or undefined if it is unset or blank. */
export function variable(name: string): string | undefined {
  return process.env[name]?.trim() || undefined;
}

export function booleanVariable(name: string): boolean {
  const value = variable(name) ?? "false";
  if (/^(true|t|yes|y|on|1)$/i.test(value)) return true;
  if (/^(false|f|no|n|off|0)$/i.test(value)) return false;
  throw new InvalidError(`${name} must be true or false, got "${value}"`);
}
