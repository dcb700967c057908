// The fence helpers with node:sqlite.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { test, type TestContext } from "node:test";
import { checkFence, Client, fenceDDL, fencedTransaction, LostError, StaleTokenError } from "mortise-lock";

/** Returns two connections to a new database, and a grant whose name needs quoting. */
async function setUp(t: TestContext, encoding = "UTF-8") {
  const client = Client.fromEnv({ ttlMs: 600_000 });
  const dir = mkdtempSync(join(tmpdir(), "fence-"));
  const [db, other] = [1, 2].map(() => new DatabaseSync(join(dir, "test.db")));
  t.after(async () => {
    await client.close();
    for (const connection of [db, other]) connection.close();
    rmSync(dir, { recursive: true });
  });
  db.exec(`PRAGMA encoding = '${encoding}'; PRAGMA journal_mode = WAL; CREATE TABLE writes (n INTEGER NOT NULL)`);
  db.exec(fenceDDL({ dialect: "sqlite" }));
  const write = () => db.prepare("INSERT INTO writes VALUES (1)").run().changes;
  const committed = (table: string) => other.prepare(`SELECT * FROM ${table}`).all().map(Object.values);
  return { client, db, other, write, committed, grant: await client.lock(`typescript/${t.name}/é'\\🔒`) };
}

// This test must have the first joined check, because a process warns only once.
test("checkFence joins a transaction of SQLite, and warns once", async (t) => {
  const { db, other, committed, grant } = await setUp(t);
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  await assert.rejects(checkFence(db, grant), /InvalidError: .* has none/);
  for (const end of ["ROLLBACK", "COMMIT"]) {
    db.exec("BEGIN IMMEDIATE");
    await checkFence(db, grant);
    await assert.rejects(fencedTransaction(db, grant, assert.fail), /call checkFence/);
    db.exec(end);
    assert.equal(committed("mortise_fence").length, end === "COMMIT" ? 1 : 0);
  }
  assert.equal(mock.calls.filter((call) => /paused holder/.test(String(call.arguments[0]))).length, 1);
  db.exec("BEGIN; SELECT * FROM writes");
  other.exec("UPDATE mortise_fence SET token = token + 1");
  await assert.rejects(checkFence(db, grant), /database is locked/); // the snapshot is stale
  db.exec("ROLLBACK; BEGIN IMMEDIATE");
  await assert.rejects(checkFence(db, grant), StaleTokenError);
  assert.ok(db.isTransaction);
});

for (const encoding of ["UTF-8", "UTF-16"]) {
  test(`SQLite in ${encoding} rejects a stale token`, async (t) => {
    const { db, other, write, committed, grant } = await setUp(t, encoding);
    for (const _ of ["the row is new", "the row exists"]) assert.equal(await fencedTransaction(db, grant, write), 1);
    assert.deepEqual(committed("mortise_fence"), [[grant.name, grant.token]]);
    other.exec("UPDATE mortise_fence SET token = token + 1");
    await assert.rejects(fencedTransaction(db, grant, write, { dialect: "sqlite" }), StaleTokenError);
    assert.deepEqual([committed("writes").length, db.isTransaction], [2, false]);
  });
}

test("a failed transaction of SQLite commits nothing, and reports its cause", async (t) => {
  const { db, other, write, committed, grant } = await setUp(t);
  const fails = async (then: () => unknown, error: assert.AssertPredicate) => {
    await assert.rejects(fencedTransaction(db, grant, () => write() && then()), error);
    assert.deepEqual([committed("writes"), committed("mortise_fence"), db.isTransaction], [[], [], false]);
  };
  await fails(() => Promise.reject(new RangeError()), RangeError);
  await fails(() => db.exec("ROLLBACK"), /InvalidError: .* ended early/);
  await fails(() => db.exec("INSERT OR ROLLBACK INTO writes VALUES (NULL)"), { code: "ERR_SQLITE_ERROR" });
  await fails(() => fencedTransaction(db, grant, write), /call checkFence/);
  other.exec("BEGIN IMMEDIATE");
  await fails(assert.fail, { code: "ERR_SQLITE_ERROR", message: "database is locked" });
  other.exec("ROLLBACK");
  await fails(() => grant.release(), LostError);
});

test("SQLite checks each grant of lockAll", async (t) => {
  const { client, db, write, committed, grant } = await setUp(t);
  const grants = await client.lockAll([`${grant.name}/1`, `${grant.name}/2`]);
  await fencedTransaction(db, grants, write);
  assert.deepEqual(committed("mortise_fence"), [...grants].map(({ name, token }) => [name, token]));
  db.exec("UPDATE mortise_fence SET token = token + 1 WHERE resource LIKE '%/2'");
  await assert.rejects(fencedTransaction(db, grants, write), /StaleTokenError: .*\/2"/);
});

test("the dialect sqlite goes only with node:sqlite", async (t) => {
  const { db, grant } = await setUp(t);
  await assert.rejects(checkFence(db, grant, { dialect: "postgres" }), /InvalidError: connection must be/);
  await assert.rejects(checkFence({ query: assert.fail }, grant, { dialect: "sqlite" }), /InvalidError: .*node:sqlite/);
});
