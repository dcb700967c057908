// The load program of the TypeScript SDK and of etcd3. For each input line "WORKERS MILLISECONDS" it runs a closed loop
// of pairs on one client, and prints one line of JSON.

import { randomUUID } from "node:crypto";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const require = createRequire(import.meta.url);
const ttlSeconds = 10;
const nameBytes = 60;

/** Each function opens a client with its library's defaults. The result of `acquire` has a method `release`. */
const clients = {
  mortise(endpoints) {
    const { Client } = require("mortise-lock");
    const client = new Client({ endpoints, ttlMs: 1000 * ttlSeconds });
    return { library: "mortise-lock", acquire: (name) => client.lock(name), close: () => client.close() };
  },

  // The lock of etcd3 has a lease of its own. A pair grants it, opens its keep-alive stream, puts the key in a
  // transaction, and revokes the lease.
  etcd(hosts) {
    const { Etcd3 } = require("etcd3");
    const client = new Etcd3({ hosts });
    const acquire = (name) => client.lock(name).ttl(ttlSeconds).acquire();
    return { library: "etcd3", acquire, close: () => client.close() };
  },
};

const prefix = `bench/${randomUUID()}/`;
let names = 0;

function freshName() {
  return prefix + String(names++).padStart(nameBytes - prefix.length, "0");
}

async function measure(client, workers, durationMs) {
  const latencies = [];
  let errors = 0;
  const cpuBefore = process.cpuUsage();
  const start = performance.now();
  const work = async () => {
    while (performance.now() - start < durationMs) {
      try {
        const called = performance.now();
        const lock = await client.acquire(freshName());
        const latency = performance.now() - called;
        if ((await lock.release()) === false) throw new Error("the release was not confirmed");
        latencies.push(latency);
      } catch (e) {
        if (errors++ === 0) console.error(e);
      }
    }
  };
  await Promise.all(Array.from({ length: workers }, work));
  const seconds = (performance.now() - start) / 1000;
  const { user, system } = process.cpuUsage(cpuBefore);
  latencies.sort((a, b) => a - b);
  const quantile = (q) => latencies[Math.floor(q * latencies.length)] ?? 0;
  return {
    pairs: latencies.length,
    errors,
    seconds,
    cpu_seconds: (user + system) / 1e6,
    acquire_p50_ms: quantile(0.5),
    acquire_p99_ms: quantile(0.99),
  };
}

const [kind, endpoints] = process.argv.slice(2);
const client = clients[kind](endpoints.split(",").map((endpoint) => `http://${endpoint}`));
console.log("ready", client.library, require(`${client.library}/package.json`).version);
for await (const line of createInterface(process.stdin)) {
  const [workers, durationMs] = line.split(" ").map(Number);
  console.log(JSON.stringify(await measure(client, workers, durationMs)));
}
await client.close();
