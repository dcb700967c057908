// The rows that a fenced transaction reads, as the database counts them, do not depend on the size of the fence table.

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { Client, type Dialect, fenceDDL, fencedTransaction, type Grant } from "mortise-lock";
import { connect, type Database, rows } from "./databases.js";

const sizes = [1000, Number(process.env.TEST_FENCE_ROWS)];
const table = "typescript_cost";
const digits = `(${Array.from({ length: 10 }, (_, digit) => `SELECT ${digit} AS d`).join(" UNION ")})`;

/** Creates the table with rows on both sides of the tests' lock names. */
async function fill(db: Database, dialect: Dialect, size: number, collation = "") {
  await db.query(`DROP TABLE IF EXISTS ${table}`);
  await db.query(fenceDDL({ dialect, table }).replace("TEXT", `TEXT ${collation}`));
  const places = Array.from(String(size - 1), (_, place) => place);
  const n = places.map((place) => `d${place}.d * ${10 ** place}`).join(" + ");
  const numbers = `SELECT ${n} AS n FROM ${places.map((place) => `${digits} d${place}`).join(", ")}`;
  const values = `concat(CASE WHEN n < 500 THEN 'a/' ELSE 'z/' END, n), ${dialect === "mysql" ? "1, 1" : "1"}`;
  await db.query(`INSERT INTO ${table} SELECT ${values} FROM (${numbers}) numbers WHERE n < ${size} ORDER BY 1`);
  await db.query(dialect === "mysql" ? `ANALYZE TABLE ${table}` : `ANALYZE ${table}`);
}

async function logTime(t: TestContext, db: Database, grant: Grant, dialect: Dialect, size: number) {
  const times = [];
  while (times.length < 21) {
    const start = performance.now();
    await fencedTransaction(db, grant, async () => {}, { dialect, table });
    times.push(performance.now() - start);
  }
  t.diagnostic(`${t.name}: ${size} rows, median ${times.sort((a, b) => a - b)[10].toFixed(2)} ms`);
}

for (const collation of ["", 'COLLATE "C"', 'COLLATE "POSIX"']) {
  test(`a check reads at most its own row in postgres ${collation}`, async (t) => {
    await using client = Client.fromEnv({ ttlMs: 600_000 });
    await using grant = await client.lock("typescript/cost");
    const reads = `SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = '${table}'`;
    for (const size of sizes) {
      await fill(await connect(t, "postgres"), "postgres", size, collation);
      for (const _ of ["the row is new", "the row exists"]) {
        const db = await connect(t, "postgres"); // its counters are 0
        const [[count]] = await fencedTransaction(db, grant, () => rows(db, reads), { table });
        assert.ok(Number(count) <= 1, `the check has read ${count} of ${size} rows`);
      }
      await logTime(t, await connect(t, "postgres"), grant, "postgres", size);
    }
  });
}

test("a check reads as many rows in a large table in mysql", async (t) => {
  await using client = Client.fromEnv({ ttlMs: 600_000 });
  await using grant = await client.lock("typescript/cost");
  const db = await connect(t, "mysql");
  const reads = async () =>
    (await rows(db, "SHOW SESSION STATUS LIKE 'Handler_read%'")).reduce((sum, [, count]) => sum + Number(count), 0);
  const costs = [];
  for (const size of sizes) {
    await fill(db, "mysql", size);
    const before = await reads();
    for (const _ of ["the row is new", "the row exists"]) {
      await fencedTransaction(db, grant, async () => {}, { dialect: "mysql", table });
    }
    costs.push((await reads()) - before);
    await logTime(t, db, grant, "mysql", size);
  }
  // The server also reads its dictionary, unless it is cached.
  assert.ok(Math.abs(costs[1] - costs[0]) <= 100, `the checks have read ${costs.join(" and ")} rows`);
});
