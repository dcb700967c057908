// Token files, PEM files and environment variables, as people save and type them.

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { Client, type ClientOptions } from "mortise-lock";
import { internal } from "./simulation.js";

const token = process.env.TEST_TOKEN!;
const noCert = { certFile: undefined, keyFile: undefined };
const pemVariables = { caFile: "MORTISE_CA_FILE", certFile: "MORTISE_CERT_FILE", keyFile: "MORTISE_KEY_FILE" };
const pemOptions = ["caFile", "certFile", "keyFile"] as const;
const notUtf8 = "is not UTF-8 text; save the file as UTF-8";

const pem = (option: keyof typeof pemVariables) => readFileSync(process.env[pemVariables[option]]!, "utf8");
const utf16 = (text: string) => Buffer.from(text, "utf16le");

function save(t: TestContext, content: string | Buffer): string {
  const dir = mkdtempSync(join(tmpdir(), "input-"));
  t.after(() => rmSync(dir, { recursive: true }));
  writeFileSync(join(dir, "file"), content);
  return join(dir, "file");
}

/** Returns the client of an environment with further variables. */
function fromEnv(variables: NodeJS.ProcessEnv, options: Partial<ClientOptions> = {}): Client {
  const { env } = process;
  process.env = { ...env, ...variables };
  try {
    return Client.fromEnv(options);
  } finally {
    process.env = env;
  }
}

async function lockOnce(created: Client): Promise<void> {
  await using client = created;
  await using grant = await client.lock("typescript/input", { timeoutMs: 30_000 });
  assert.ok(grant.valid);
}

const withTokenFile = (path: string) => fromEnv({ MORTISE_AUTH_TOKEN_FILE: path }, noCert);

test("a token may have a byte order mark and white space", async (t) => {
  for (const text of [`\ufeff${token}\r\n`, `\u00a0${token} \n\n`, token.padEnd(64 << 10)]) {
    await lockOnce(withTokenFile(save(t, text)));
    await lockOnce(fromEnv({}, { ...noCert, token: text }));
  }
});

test("a token is refused with the cause", async (t) => {
  const cases: [string | Buffer, string][] = [
    [" \n", "is empty"],
    [utf16("secret"), notUtf8],
    [Buffer.from("secreté", "latin1"), notUtf8],
    ['"secret"\n', "is in quotes"],
    ["bearer secret", 'starts with "Bearer"'],
    ["secret\nsecret", "more than one line"],
    ["secret secret", "printable ASCII without spaces"],
    [token.padEnd((64 << 10) + 1), "is larger than the limit of 64 KiB"],
  ];
  for (const [content, cause] of cases) {
    const path = save(t, content);
    await assert.rejects(lockOnce(withTokenFile(path)), ({ name, message }: Error) => {
      return name === "DeniedError" && message.includes(path) && message.includes(cause) && !message.includes("secret");
    });
  }
  await assert.rejects(lockOnce(fromEnv({}, { ...noCert, token: `'${token}'` })), /DeniedError: .* is in quotes/);
});

test("a token file keeps its last valid token", (t) => {
  const path = save(t, token);
  const source = internal("./input.js").tokenFromFile(path);
  assert.equal(source(), token);
  writeFileSync(path, "");
  assert.equal(source(), token);
  rmSync(path);
  assert.equal(source(), token);
});

test("a PEM file may have byte order marks, CRLF and comments in any encoding", async (t) => {
  for (const start of [Buffer.from("\ufeff"), Buffer.from("# café\r\n", "latin1")]) {
    const [caFile, certFile, keyFile] = pemOptions.map((option) => {
      return save(t, Buffer.concat([start, Buffer.from(pem(option).replaceAll("\n", "\r\n"))]));
    });
    await lockOnce(fromEnv({}, { caFile, certFile, keyFile }));
  }
  await lockOnce(fromEnv({}, { caFile: save(t, `\ufeff${pem("certFile")}\ufeff${pem("caFile")}`) }));
});

test("token and PEM files may be UTF-16 with a byte order mark", async (t) => {
  for (const encode of [utf16, (text: string) => utf16(text).swap16()]) {
    await lockOnce(withTokenFile(save(t, encode(`\ufeff${token}\r\n`))));
    const [caFile, certFile, keyFile] = pemOptions.map((option) => save(t, encode(`\ufeff# café\r\n${pem(option)}`)));
    await lockOnce(fromEnv({}, { caFile, certFile, keyFile }));
  }
});

test("a PEM file is refused with the cause", (t) => {
  for (const option of pemOptions) {
    const cases: [string | Buffer, string][] = [
      [utf16(pem(option)), notUtf8],
      ["", "has no .* in PEM format"],
      [pem("keyFile").replaceAll("PRIVATE", "ENCRYPTED PRIVATE"), "has no (certificate|unencrypted private key)"],
      [pem(option).padEnd((1 << 20) + 1, "\n"), "is larger than the limit of 1 MiB"],
    ];
    for (const [content, cause] of cases) {
      assert.throws(() => fromEnv({}, { [option]: save(t, content) }), new RegExp(`InvalidError: .*file ${cause}`));
    }
  }
});

test("a certificate and its key are set together", () => {
  fromEnv({}, { certFile: undefined }); // also cancels MORTISE_KEY_FILE
  for (const variable of ["MORTISE_CERT_FILE", "MORTISE_KEY_FILE"]) {
    assert.throws(() => fromEnv({ [variable]: "" }), /InvalidError: certFile and keyFile must both be set/);
  }
});

test("variables are trimmed", async () => {
  const names = ["MORTISE_HTTP_ENDPOINTS", "MORTISE_AUTH_TOKEN_FILE", "MORTISE_CLUSTER_ID"];
  const padded = [...names, ...Object.values(pemVariables)].map((name) => [name, ` ${process.env[name] ?? ""}\r`]);
  await lockOnce(fromEnv(Object.fromEntries(padded)));
});

test("a cluster ID may be in upper case", async () => {
  // The gateway refuses a malformed ID as invalid, and the ID of another cluster as an outage.
  await using client = fromEnv({ MORTISE_CLUSTER_ID: "A".repeat(32) });
  await assert.rejects(client.connect({ timeoutMs: 2000 }), { name: "UnavailableError" });
});

test("a boolean has the usual spellings", () => {
  const options = { ...noCert, endpoints: ["http://mesh"], caFile: undefined, token };
  const create = (value: string) => fromEnv({ MORTISE_ALLOW_PLAINTEXT_TOKEN: value }, options);
  for (const value of ["True", "t", "YES", "y", " on\r", "1"]) create(value);
  for (const value of ["False", "f", "NO", "n", "off ", "0", " "]) assert.throws(() => create(value), /requires https/);
  assert.throws(() => create("maybe"), /PLAINTEXT_TOKEN must be true or false, got "maybe"/);
});
