// The round trips to PostgreSQL of a transaction with one write, whose rows are free, as a proxy counts them.

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import knex from "knex";
import { checkFence, Client, fenceDDL, fencedTransaction } from "mortise-lock";
import pg from "pg";

const url = process.env.TEST_COUNTED_URL ?? "";
const options = { table: "typescript_trips" };
const write = "INSERT INTO typescript_trips_writes VALUES (1)";
const guard = 2; // the statements that find out whether a transaction is open

async function count(): Promise<number> {
  const response = await fetch(process.env.TEST_ROUND_TRIPS ?? "");
  return Number(await response.text());
}

async function roundTrips(run: () => Promise<unknown>): Promise<number> {
  await run(); // a pool connects at its first use
  const before = await count();
  await run();
  return (await count()) - before;
}

async function setUp(t: TestContext) {
  const client = Client.fromEnv({ ttlMs: 600_000 });
  t.after(() => client.close());
  const db = new pg.Client(url);
  await db.connect();
  t.after(() => db.end());
  await db.query(fenceDDL(options));
  await db.query("CREATE TABLE IF NOT EXISTS typescript_trips_writes (n INTEGER)");
  return { client, db, grant: await client.lock(`typescript/${t.name}`) };
}

await test("round trips of fencedTransaction", async (t) => {
  const { client, db, grant } = await setUp(t);
  const grants = await client.lockAll(["a", "b", "c"].map((suffix) => `${grant.name}/${suffix}`));
  const one = await roundTrips(() => fencedTransaction(db, grant, () => db.query(write), options));
  const three = await roundTrips(() => fencedTransaction(db, grants, () => db.query(write), options));
  assert.deepEqual([one, three], [5 + guard, 7 + guard]);
});

await test("round trips of checkFence", async (t) => {
  const { db, grant } = await setUp(t);
  const join = async () => {
    await db.query("BEGIN");
    await checkFence(db, grant, options);
    await db.query(write);
    await db.query("COMMIT");
  };
  assert.equal(await roundTrips(join), 5 + guard);
});

await test("round trips of checkFence with Knex", async (t) => {
  const { grant } = await setUp(t);
  const db = knex({ client: "pg", connection: url, pool: { min: 0, max: 1 } });
  t.after(() => db.destroy());
  const join = () =>
    db.transaction(async (trx) => {
      await checkFence({ query: (sql) => trx.raw(sql) }, grant, options);
      await trx.raw(write);
    });
  assert.equal(await roundTrips(join), 5 + guard);
});
