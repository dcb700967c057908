// The mistakes that a fence detects in the transaction around it.

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { checkFence, Client, type Dialect, fenceDDL, fencedTransaction, LostError } from "mortise-lock";
import mysql from "mysql2/promise";
import pg from "pg";

async function connect(t: TestContext, dialect: Dialect): Promise<{ query(sql: string): Promise<any> }> {
  const db =
    dialect === "mysql"
      ? await mysql.createConnection(`mysql://u@${process.env.TEST_MYSQL}/test`)
      : new pg.Client(process.env.DATABASE_URL);
  if (db instanceof pg.Client) await db.connect();
  (db as pg.Client).on("error", () => {}); // the server may end the connection
  t.after(() => db.end().catch(() => {}));
  return db;
}

async function setUp(t: TestContext, dialect: Dialect) {
  const client = Client.fromEnv({ ttlMs: 600_000 });
  t.after(() => client.close());
  const db = await connect(t, dialect);
  const options = { dialect, table: "typescript_checks" };
  await db.query(fenceDDL(options));
  return { client, db, options, grant: await client.lock(`typescript/${t.name}`) };
}

// This test must be the first, because a process warns only once.
test("MariaDB without an idle timeout warns once", async (t) => {
  const { db, options, grant } = await setUp(t, "mysql");
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  await db.query("BEGIN");
  for (const seconds of [600, 0, 0]) {
    await db.query(`SET idle_transaction_timeout = ${seconds}`);
    await checkFence(db, grant, options);
    const warnings = mock.calls.filter((call) => /paused holder/.test(String(call.arguments[0])));
    assert.equal(warnings.length, seconds === 0 ? 1 : 0);
  }
});

const rejections: Record<Dialect, Record<string, object>> = {
  postgres: { "REPEATABLE READ": { code: "40001" }, SERIALIZABLE: { code: "40001" } },
  mysql: { "REPEATABLE READ": { name: "StaleSnapshotError" } },
};

for (const dialect of ["postgres", "mysql"] as const) {
  for (const level of ["READ UNCOMMITTED", "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]) {
    test(`a stale snapshot is rejected in ${dialect} at ${level}`, async (t) => {
      const { db, options, grant } = await setUp(t, dialect);
      const other = await connect(t, dialect);
      await db.query("CREATE TABLE IF NOT EXISTS typescript_user (n INTEGER)");
      const scope = dialect === "mysql" ? "SESSION" : "SESSION CHARACTERISTICS AS";
      await db.query(`SET ${scope} TRANSACTION ISOLATION LEVEL ${level}`);
      for (const _ of ["the row is new", "the token is unchanged"]) {
        await db.query("BEGIN");
        await db.query("SELECT count(*) FROM typescript_user");
        await fencedTransaction(other, grant, async () => {}, options);
        if (rejections[dialect][level]) {
          await assert.rejects(checkFence(db, grant, options), rejections[dialect][level]);
          await db.query("ROLLBACK");
          await db.query("BEGIN");
        }
        await checkFence(db, grant, options);
        await checkFence(db, grant, options);
        await db.query("COMMIT");
      }
    });
  }

  test(`a fenced transaction that ends early fails in ${dialect}`, async (t) => {
    const { db, options, grant } = await setUp(t, dialect);
    const run = (sql: string) => fencedTransaction(db, grant, () => db.query(sql).catch(() => {}), options);
    await assert.rejects(run("ROLLBACK"), /ended early/);
    if (dialect === "mysql") await assert.rejects(run("DROP TABLE IF EXISTS missing"), /ended early/);
    else await assert.rejects(run("SELECT 1 / 0"), /aborted/);
    await fencedTransaction(db, grant, () => checkFence(db, grant, options), options);
  });

  test(`a grant that ends during the check is rejected in ${dialect}`, async (t) => {
    const { db, options, grant } = await setUp(t, dialect);
    const query = async (sql: string) => {
      if (sql.startsWith("INSERT")) await grant.release();
      return db.query(sql);
    };
    await db.query("BEGIN");
    await assert.rejects(checkFence({ query }, grant, options), LostError);
  });
}

test("checkFence sets no timeouts", async (t) => {
  const { db, options, grant } = await setUp(t, "postgres");
  const timeouts = async () => (await db.query("SELECT name, setting FROM pg_settings WHERE name ~ 'timeout'")).rows;
  const before = await timeouts();
  await db.query("BEGIN");
  await checkFence(db, grant, options);
  assert.deepEqual(await timeouts(), before);
});

test("a paused joined transaction does not block the next", async (t) => {
  const { client, db, options, grant } = await setUp(t, "postgres");
  const paused = await connect(t, "postgres");
  await paused.query("BEGIN");
  await checkFence(paused, grant, options);
  await grant.release();
  const next = await client.lock(grant.name);
  Object.defineProperty(next, "remainingMs", { value: 1000 }); // a short TTL could lose the lock on a busy machine
  await db.query("BEGIN");
  await checkFence(db, next, options);
  await db.query("COMMIT");
  await assert.rejects(paused.query("COMMIT"));
});

test("the fence table must use InnoDB", async (t) => {
  const { db, grant } = await setUp(t, "mysql");
  for (const table of ["typescript_myisam", "test.typescript_myisam"]) {
    const options = { dialect: "mysql", table } as const;
    await db.query(fenceDDL(options).replace("InnoDB", "MyISAM").replace("1024", "255"));
    await assert.rejects(fencedTransaction(db, grant, assert.fail, options), /InnoDB/);
  }
});
