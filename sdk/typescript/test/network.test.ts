// Tests of the URLs and responses that proxies and container platforms produce, over real sockets.

import assert from "node:assert/strict";
import dns from "node:dns/promises";
import { once } from "node:events";
import net from "node:net";
import { test, type TestContext } from "node:test";
import tls from "node:tls";
import { Client } from "mortise-lock";

const body = JSON.stringify({ holders: [], waiters: 7 });
const [ok, json, cluster] = ["HTTP/1.1 200 OK", "Content-Type: application/json", "Mortise-Cluster-Id: c"];
const message = (head: string[], content = body) => [...head, "", content].join("\r\n");
const success = message([ok, json, cluster, `Content-Length: ${body.length}`]);

/** Returns the port of a server to which every host name resolves. */
async function listen(t: TestContext, server: net.Server): Promise<number> {
  t.mock.method(dns, "lookup", async () => [{ address: "127.0.0.1" }]);
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => void server.close());
  return (server.address() as net.AddressInfo).port;
}

/** Starts a server that sends one response on each connection, and closes it. It repeats the last response. */
async function proxy(t: TestContext, ...responses: string[]) {
  const requests: string[] = [];
  const server = net.createServer((socket) => {
    socket.on("error", () => {});
    socket.once("data", (data) => socket.end(responses[requests.push(String(data)) - 1] ?? responses.at(-1)));
  });
  return { port: await listen(t, server), requests };
}

const accepted = {
  "a charset": message([ok, "CONTENT-TYPE: Application/JSON; charset=utf-8", "mortise-cluster-id: c"]),
  chunks: message([ok, json, cluster, "Transfer-Encoding: chunked"], `1a\r\n${body}\r\n0\r\n\r\n`),
  "HTTP/1.0": message(["HTTP/1.0 200 OK", json, cluster, "Connection: close"]),
  "interim responses": message(["HTTP/1.1 100 Continue"], message(["HTTP/1.1 103 Early Hints"], success)),
  "repeated headers": message([ok, json, json, cluster, cluster]),
  "a large header": message([ok, json, cluster, `Set-Cookie: ${"x".repeat(100_000)}`]),
  "an unannounced close": success,
};

for (const [title, response] of Object.entries(accepted)) {
  test(`a response with ${title} is accepted`, async (t) => {
    const { port } = await proxy(t, response);
    await using client = new Client({ endpoints: [`http://127.0.0.1:${port}`], clusterId: "c" });
    for (const _ of [1, 2]) assert.equal((await client.describe("a")).waiters, 7);
  });
}

test("a truncated response is retried without waiting for a timeout", async (t) => {
  const { port, requests } = await proxy(t, success.slice(0, -1), success);
  const log: string[] = [];
  const logger = { debug: (line: string) => log.push(line), info() {}, warn() {} };
  await using client = new Client({ endpoints: [`http://127.0.0.1:${port}`], logger });
  assert.equal((await client.describe("a")).waiters, 7);
  assert.equal(requests.length, 2);
  assert.match(log.join(), /Describe at .*aborted/);
});

const pages = {
  HTML: message(["HTTP/1.1 502 Bad Gateway"], "<h1>no upstream here</h1>"),
  "a redirect": message(["HTTP/1.1 307 Temporary Redirect", "Location: /login"], "no upstream here"),
  "JSON with a reason": message(["HTTP/1.1 404 Not Found", json], '{"error":{"reason":"no upstream here"}}'),
  "JSON with status 200": message([ok, json], '{"message":"no upstream here"}'),
  "text that is labelled as JSON": message(["HTTP/1.1 503 Unavailable", json], "there is no upstream here"),
};

for (const [title, page] of Object.entries(pages)) {
  test(`a proxy's own page is quoted and retried: ${title}`, async (t) => {
    const { port, requests } = await proxy(t, page, success);
    const log: string[] = [];
    const logger = { debug: (line: string) => log.push(line), info() {}, warn() {} };
    await using client = new Client({ endpoints: [`http://127.0.0.1:${port}`], logger });
    await client.describe("a");
    assert.match(log.join(), /status \d+.*no upstream here/);
    assert.equal(requests[1], requests[0]);
  });
}

for (const path of ["/team/locks", "/team/locks/"]) {
  test(`a request has the endpoint's host name and the path ${path}`, async (t) => {
    const { port, requests } = await proxy(t, success);
    const endpoints = [`HTTP://my_proxy.svc.:${port}${path}`];
    await using client = new Client({ endpoints, token: "secret", allowPlaintextToken: true });
    await client.describe("a");
    const [first, ...headers] = requests[0].split("\r\n");
    assert.match(first, /^GET \/team\/locks\/v1\/LockService\/Describe\?/);
    for (const header of [`host: my_proxy.svc.:${port}`, "accept-encoding: identity", "authorization: Bearer secret"]) {
      assert.ok(headers.includes(header), `${headers} lacks ${header}`);
    }
  });
}

test("SNI has the host name without its trailing dot", async (t) => {
  const server: tls.Server = tls.createServer({
    SNICallback(name, done) {
      server.emit("name", name);
      done(new Error("no certificate"));
    },
  });
  await using client = new Client({ endpoints: [`https://my_proxy.svc.:${await listen(t, server)}`] });
  assert.deepEqual(await Promise.race([once(server, "name"), client.describe("a")]), ["my_proxy.svc"]);
});

test("an endpoint has no userinfo, query or fragment", () => {
  for (const endpoint of ["http://u:secret@proxy", "http://proxy?secret", "http://proxy/#secret"]) {
    assert.throws(() => new Client({ endpoints: [endpoint] }), /InvalidError: .* userinfo, a query or a fragment$/);
  }
});

test("a token needs an option for plaintext beyond loopback", (t) => {
  t.after(() => delete process.env.MORTISE_ALLOW_PLAINTEXT_TOKEN);
  const create = (value: string, endpoint = "http://proxy") => {
    process.env.MORTISE_ALLOW_PLAINTEXT_TOKEN = value;
    return Client.fromEnv({ endpoints: [endpoint], token: "secret", caFile: "", certFile: "" });
  };
  for (const value of ["true", "1"]) create(value);
  for (const endpoint of ["http://[::1]:7421", "http://LOCALHOST."]) create("", endpoint);
  for (const value of ["false", "0", ""]) assert.throws(() => create(value), /allowPlaintextToken/);
  assert.throws(() => create("yes"), /MORTISE_ALLOW_PLAINTEXT_TOKEN must be/);
});
