// The database ends the transaction of a holder that pauses. The holder's call must fail, its process must survive, and
// the next holder must write. An unhandled event of a driver fails the test.
//
// The clients have the default TTL. Each case waits for about that long, so all cases run at once.

import assert from "node:assert/strict";
import { PassThrough } from "node:stream";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import knex from "knex";
import { checkFence, Client, fenceDDL, fencedTransaction, type Grant, LostError } from "mortise-lock";
import mysql from "mysql2/promise";
import pg from "pg";
import { connect, type Database, isMariaDB, rows, type ServerDialect, urls } from "./databases.js";

const table = "typescript_pauses";
const maxWaitMs = 25_000; // below the shortest default timeout of the servers, the 30 s of net_read_timeout

async function borrow(t: TestContext, dialect: ServerDialect): Promise<Database> {
  const pool = dialect === "mysql" ? mysql.createPool(urls.mysql) : new pg.Pool({ connectionString: urls.postgres });
  const db = await (pool instanceof pg.Pool ? pool.connect() : pool.getConnection());
  t.after(async () => {
    db.release();
    await (pool as Database).query("SELECT 1"); // the pool must have replaced the connection
    await pool.end();
  });
  return db;
}

/** The holder under test, whose write must not commit. */
interface Holder {
  grant: Grant;
  options: { dialect: ServerDialect; table: string };
  insert: string;
  /** Releases the lock, and returns when the next holder has written. */
  succeed(): Promise<void>;
}

const cases: [title: string, run: (t: TestContext) => Promise<void>][] = [];

type Hold = (t: TestContext, holder: Holder) => Promise<void>;

function pauseTest(dialect: ServerDialect, title: string, hold: Hold, ttlMs?: number) {
  const name = `typescript/pause/${dialect}/${title}`;
  const options = { dialect, table };
  const insert = (holder: string) => `INSERT INTO typescript_paused_writes VALUES ('${name}', '${holder}')`;
  async function run(t: TestContext) {
    await using client = Client.fromEnv({ ttlMs });
    const [db, grant] = [await connect(t, dialect), await client.lock(name)];
    // Create the row, because InnoDB can deadlock the waiters for new rows that are rolled back at the same time.
    await fencedTransaction(db, grant, async () => {}, options);
    async function succeed() {
      await grant.release();
      await using next = await client.lock(name);
      const start = performance.now();
      await fencedTransaction(db, next, () => db.query(insert("next")), options);
      assert.ok(performance.now() - start < maxWaitMs);
    }
    let succeeded: Promise<void> | undefined;
    await hold(t, { grant, options, insert: insert("paused"), succeed: () => (succeeded = succeed()) });
    await (succeeded ?? succeed());
    assert.deepEqual(await rows(db, `SELECT holder FROM typescript_paused_writes WHERE name = '${name}'`), [["next"]]);
  }
  cases.push([`${dialect}: ${title}`, run]);
}

/** Returns when the database has ended the transaction that has the grant's row. */
async function rowIsFree(t: TestContext, { grant, options }: Holder) {
  const db = await connect(t, options.dialect);
  await db.query(`SELECT 1 FROM ${table} WHERE resource = '${grant.name}' FOR UPDATE`);
  await sleep(100); // the driver usually sees the end of its connection while it is idle
}

for (const dialect of ["postgres", "mysql"] as const) {
  for (const [kind, open] of [["connection", connect], ["pooled connection", borrow]] as const) {
    for (const then of ["returns", "writes"]) {
      pauseTest(dialect, `a healthy holder waits on a ${kind} and ${then}`, async (t, holder) => {
        const db = await open(t, dialect);
        const write = async () => {
          await db.query(holder.insert);
          await rowIsFree(t, holder);
          if (then === "writes") await db.query(holder.insert);
        };
        const message = /did not commit, because its connection failed .* remaining lease/;
        await assert.rejects(fencedTransaction(db, holder.grant, write, holder.options), { message });
        assert.ok(holder.grant.valid);
      });
    }

    pauseTest(dialect, `a holder loses the lock on a ${kind}`, async (t, { grant, options, insert, succeed }) => {
      const db = await open(t, dialect);
      const write = () => db.query(insert).then(succeed).then(() => db.query(insert));
      await assert.rejects(fencedTransaction(db, grant, write, options), LostError);
    });

    if (dialect === "mysql" && !isMariaDB) continue; // nothing ends a joined transaction in MySQL
    pauseTest(dialect, `a joined transaction on a ${kind}`, async (t, { grant, options, insert, succeed }) => {
      const db = await open(t, dialect);
      if (dialect === "mysql") await db.query("SET idle_transaction_timeout = 10");
      await db.query("BEGIN");
      await checkFence(db, grant, options);
      await db.query(insert);
      await succeed();
      await assert.rejects(db.query("COMMIT"), /connection/i);
      await assert.rejects(db.query("ROLLBACK"));
    });
  }

  if (dialect === "mysql" && !isMariaDB) continue;
  pauseTest(dialect, "a transaction of Knex", async (t, { grant, options, insert, succeed }) => {
    const db = knex({ client: dialect === "mysql" ? "mysql2" : "pg", connection: urls[dialect] });
    t.after(() => db.destroy());
    const pay = db.transaction(async (trx) => {
      if (dialect === "mysql") await trx.raw("SET idle_transaction_timeout = 10");
      await checkFence({ query: (sql) => trx.raw(sql) }, grant, options);
      await trx.raw(insert);
      await succeed();
    });
    await assert.rejects(pay, /connection/i);
    await db.raw("SELECT 1");
  });
}

pauseTest("postgres", "a joined transaction in a statement", async (t, { grant, options, succeed }) => {
  const db = await connect(t, "postgres");
  await db.query("BEGIN");
  await checkFence(db, grant, options);
  await Promise.all([assert.rejects(db.query("SELECT pg_sleep(600)"), { code: "57P01" }), succeed()]);
  await assert.rejects(db.query("ROLLBACK"));
});

pauseTest("mysql", "a streamed result", async (t, { grant, options, succeed }) => {
  const db = (await connect(t, "mysql")) as mysql.Connection & { connection: import("mysql2").Connection };
  const read = async () => {
    const query = db.connection.query("SELECT repeat('x', 100000) FROM typescript_thousand");
    let paused;
    for await (const _ of query.stream()) await (paused ??= succeed());
  };
  await assert.rejects(fencedTransaction(db, grant, read, options), LostError);
});

// MySQL lacks these settings, and refuses uploads by default.
if (isMariaDB) {
  for (const setting of ["idle_transaction_timeout", "idle_write_transaction_timeout"]) {
    pauseTest("mysql", `a longer ${setting}`, async (t, { grant, options, succeed }) => {
      const db = await connect(t, "mysql");
      await db.query(`SET ${setting} = 600`);
      await assert.rejects(fencedTransaction(db, grant, succeed, options), LostError);
    });
  }

  const inUpload: Hold = async (t, { grant, options, succeed }) => {
    const db = (await connect(t, "mysql")) as mysql.Connection;
    const file = new PassThrough();
    const sql = "LOAD DATA LOCAL INFILE 'rows' INTO TABLE typescript_thousand";
    const upload = () => Promise.all([db.query({ sql, infileStreamFactory: () => file }), succeed()]);
    // Either max_statement_time or net_read_timeout interrupts the upload.
    await assert.rejects(fencedTransaction(db, grant, upload, options), /no longer held|killed|timeout reading/);
  };
  pauseTest("mysql", "an upload", inUpload, 5000); // MariaDB lets up to three timeouts pass
}

test("paused holders", { concurrency: true, timeout: 180_000 }, async (t) => {
  for (const dialect of ["postgres", "mysql"] as const) {
    const db = await connect(t, dialect);
    await db.query(`DROP TABLE IF EXISTS ${table}, typescript_paused_writes, typescript_thousand`);
    await db.query(fenceDDL({ dialect, table }));
    await db.query("CREATE TABLE typescript_paused_writes (name TEXT, holder TEXT)");
    await db.query("CREATE TABLE typescript_thousand (n INTEGER)");
    await db.query(`INSERT INTO typescript_thousand VALUES ${Array(1000).fill("(1)").join(", ")}`);
  }
  await Promise.all(cases.map(([title, run]) => t.test(title, run)));
});
