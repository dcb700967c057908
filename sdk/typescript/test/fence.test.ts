// The mistakes that a fence detects in the transaction around it.

import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import knex from "knex";
import { checkFence, Client, fenceDDL, fencedTransaction, LostError } from "mortise-lock";
import { type Grant, type SQLConnection, StaleTokenError } from "mortise-lock";
import mysql from "mysql2/promise";
import pg from "pg";
import { connect, isMariaDB, rows, type ServerDialect, urls } from "./databases.js";
import "./fence-cost.test.js";

async function setUp(t: TestContext, dialect: ServerDialect) {
  const client = Client.fromEnv({ ttlMs: 600_000 });
  t.after(() => client.close());
  const db = await connect(t, dialect);
  const options = { dialect, table: "typescript_checks" };
  await db.query(fenceDDL(options));
  return { client, db, options, grant: await client.lock(`typescript/${t.name}`) };
}

// This test must have the first joined check, because a process warns only once.
test("a connection without an idle timeout warns once", async (t) => {
  const { db, options, grant } = await setUp(t, "mysql");
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  await db.query("BEGIN");
  for (const seconds of isMariaDB ? [600, 0, 0] : [0, 0]) {
    if (isMariaDB) await db.query(`SET idle_transaction_timeout = ${seconds}`);
    await checkFence(db, grant, options);
    const warnings = mock.calls.filter((call) => /paused holder/.test(String(call.arguments[0])));
    assert.equal(warnings.length, seconds === 0 ? 1 : 0);
  }
});

const rejections: Record<ServerDialect, Record<string, object>> = {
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

  test(`the grants of lockAll are checked in byte order in ${dialect}`, async (t) => {
    const { client, db, options, grant } = await setUp(t, dialect);
    const names = ["a", "\uff5e", "🔒"].map((suffix) => `${grant.name}/${suffix}`);
    const hex = names.map((name) => Buffer.from(name).toString("hex"));
    const grants = await client.lockAll([names[2], names[0], names[1]]);
    const tokens = async () => {
      const all = await rows(db, `SELECT resource, token FROM ${options.table}`);
      return names.map((name) => Number(all.find(([resource]) => resource === name)?.[1]));
    };
    let checked: number[] = [];
    const query = (sql: string) => {
      if (sql.startsWith("INSERT")) checked.push(hex.findIndex((name) => sql.includes(name)));
      return db.query(sql);
    };
    const transact = () => fencedTransaction({ query }, grants, async () => {}, options);
    const join = async () => {
      await db.query("BEGIN");
      await checkFence({ query }, grants, options).finally(() => db.query("COMMIT"));
    };
    for (const run of [transact, join]) {
      await db.query(`DELETE FROM ${options.table} WHERE resource LIKE '${grant.name}/%'`);
      checked = [];
      await run();
      assert.deepEqual([checked, await tokens()], [[0, 1, 2], [...grants].map(({ token }) => token)]);
      await db.query(`UPDATE ${options.table} SET token = token + 1 WHERE resource = '${names[1]}'`);
      await assert.rejects(run(), { name: "StaleTokenError", message: new RegExp(names[1]) });
    }
    await db.query(`DELETE FROM ${options.table} WHERE resource LIKE '${grant.name}/%'`);
    await assert.rejects(fencedTransaction(db, grants, () => grants.get(names[2]).release(), options), LostError);
    assert.deepEqual(await tokens(), [NaN, NaN, NaN]);
    await assert.rejects(checkFence(db, await client.lockAll(["x", "y"], { tier: "fast" }), options), /strict tier/);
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

  test(`a failure after a loss is reported as the loss, except in the commit, in ${dialect}`, async (t) => {
    const { client, db, options } = await setUp(t, dialect);
    for (const step of ["probe", "BEGIN", "INSERT", "SELECT 'write'", "COMMIT", "joined"]) {
      const grant = await client.lock(`typescript/${t.name}/${step}`);
      let cause: unknown;
      const query = async (sql: string) => {
        if (!sql.includes(step === "joined" ? "INSERT" : step)) return db.query(sql);
        await grant.release();
        throw (cause = await db.query("SELECT missing").catch((e) => e));
      };
      if (step === "joined") await db.query("BEGIN");
      const transact = () => fencedTransaction({ query }, grant, () => query("SELECT 'write'"), options);
      const error = await (step === "joined" ? checkFence({ query }, grant, options) : transact()).catch((e) => e);
      assert.ok(step === "COMMIT" ? error === cause : error instanceof LostError && error.cause === cause, step);
      assert.equal(grant.signal.reason.cause, undefined);
    }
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

test("the fence table must use InnoDB", async (t) => {
  const { db, grant } = await setUp(t, "mysql");
  for (const table of ["typescript_myisam", "test.typescript_myisam"]) {
    const options = { dialect: "mysql", table } as const;
    await db.query(fenceDDL(options).replace("InnoDB", "MyISAM").replace("1024", "255"));
    await assert.rejects(fencedTransaction(db, grant, assert.fail, options), /InnoDB/);
  }
});

for (const dialect of ["postgres", "mysql"] as const) {
  test(`fence in ${dialect} é'\\`, async (t) => {
    const { client, db, grant: first } = await setUp(t, dialect);
    const value = async (sql: string) => (await rows(db, sql))[0][0];
    const options = { dialect, table: "typescript_fence" };
    const timeout = dialect === "mysql" ? "SELECT @@wait_timeout" : "SHOW idle_in_transaction_session_timeout";
    const write = <T>(grant: Grant, then: () => Promise<T>) =>
      fencedTransaction(db, grant, () => db.query("INSERT INTO writes VALUES (1)").then(then), options);
    await db.query(fenceDDL(options));
    await db.query("CREATE TEMPORARY TABLE writes (n INTEGER)");
    const initial = await value(timeout);
    for (const _ of [1, 2]) assert.notEqual(await write(first, () => value(timeout)), initial);
    const running = write(first, () => Promise.reject(new RangeError()));
    const concurrent = assert.rejects(write(first, () => value(timeout)), /has a transaction/);
    await Promise.all([assert.rejects(running, RangeError), concurrent]);
    await assert.rejects(write(first, () => first.release()), LostError);
    await db.query("UPDATE typescript_fence SET token = 9007199254740991");
    const second = await client.lock(first.name);
    await assert.rejects(write(second, assert.fail), StaleTokenError);
    await assert.rejects(fencedTransaction(new pg.Pool(), second, assert.fail), /pool/);
    assert.deepEqual([await value("SELECT count(*) FROM writes"), await value(timeout)], ["2", initial]);
  });

  test(`fence in a transaction of Knex in ${dialect}`, async (t) => {
    const { grant } = await setUp(t, dialect);
    const db = knex({ client: dialect === "mysql" ? "mysql2" : "pg", connection: urls[dialect] });
    const options = { dialect, table: "knex_fence" };
    const pay = (then: (trx: SQLConnection) => unknown = () => {}) =>
      db.transaction(async (trx) => {
        const joined = { query: (sql: string) => trx.raw(sql) };
        await checkFence(joined, grant, options);
        await trx("knex_payment").insert({ n: 1 });
        await then(joined);
      });
    try {
      await db.raw(fenceDDL(options));
      await db.schema.dropTableIfExists("knex_payment").createTable("knex_payment", (table) => table.integer("n"));
      const nest = (joined: SQLConnection) => fencedTransaction(joined, grant, async () => {}, options);
      await assert.rejects(pay(nest), /call checkFence/);
      assert.deepEqual([await db("knex_payment"), await db("knex_fence").where({ resource: grant.name })], [[], []]);
      await pay();
      await assert.rejects(checkFence({ query: (sql) => db.raw(sql) }, grant, options), /has none/);
      await db("knex_fence").increment("token");
      await assert.rejects(pay(), StaleTokenError);
      assert.equal((await db("knex_payment")).length, 1);
    } finally {
      await db.destroy();
    }
  });
}

test("serializable transactions on different locks commit", async (t) => {
  const { client, db, grant } = await setUp(t, "postgres");
  const options = { table: "typescript_serializable" };
  const other = { db: await connect(t, "postgres"), grant: await client.lock(`${grant.name}/2`) };
  const holders = [{ db, grant }, other];
  await db.query(fenceDDL(options));
  for (const _ of ["the rows are new", "the rows exist"]) {
    for (const holder of holders) await holder.db.query("BEGIN ISOLATION LEVEL SERIALIZABLE");
    for (const holder of [...holders, ...holders]) await checkFence(holder.db, holder.grant, options);
    for (const holder of holders) await holder.db.query("COMMIT");
    await db.query(`ANALYZE ${options.table}`); // the planner now prefers to scan so small a table
  }
  assert.deepEqual(await rows(db, `SELECT count(*) FROM ${options.table}`), [["2"]]);
});

test("Knex's error for a closed connection does not mean that the transaction is missing", async (t) => {
  const { db: admin, options, grant } = await setUp(t, "mysql");
  const db = knex({ client: "mysql2", connection: urls.mysql });
  t.after(() => db.destroy());
  let failure: unknown;
  const pay = db.transaction(async (trx) => {
    const [[id]] = await rows({ query: async (sql) => trx.raw(sql) }, "SELECT connection_id()");
    const query = async (sql: string) => {
      if (sql.startsWith("RELEASE")) await admin.query(`KILL ${id}`);
      return trx.raw(sql);
    };
    failure = await checkFence({ query }, grant, options).catch((e) => e);
  });
  await assert.rejects(pay);
  assert.match(String(failure), /RELEASE SAVEPOINT/);
});

test("listeners do not accumulate on a pooled connection", async (t) => {
  const { options, grant } = await setUp(t, "mysql");
  const pool = mysql.createPool(urls.mysql);
  t.after(() => pool.end());
  const added = [];
  for (const joins of [false, true, false, true]) {
    const db = await pool.getConnection(); // a new wrapper of the same connection
    const before = db.connection.listenerCount("error");
    await fencedTransaction(db, grant, async () => joins && checkFence(db, grant, options), options);
    added.push(db.connection.listenerCount("error") - before);
    db.release();
  }
  assert.deepEqual(added, [0, 1, 0, 0]);
});
