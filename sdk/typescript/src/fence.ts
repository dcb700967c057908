// Transactions that the database rejects once a later holder of the lock has written. The table is that of the other
// SDKs; docs/reference/fence-sql.md explains it.

import * as shared from "./advisory-locks.js";
import { check } from "./checks.js";
import { DriverErrors } from "./driver-errors.js";
import { InvalidError, type LostError, MortiseError, StaleSnapshotError, StaleTokenError } from "./errors.js";
import type { Grant } from "./grant.js";
import { type Grants, grantsOf } from "./grants.js";

/** "mysql" includes MariaDB. */
export type Dialect = "postgres" | "mysql" | "sqlite";

/**
 * One connection, not a pool: a client of `pg`, a connection of `mysql2/promise`, or an adapter for the transaction of
 * a query builder, such as `{ query: (sql) => trx.raw(sql) }` for Knex.
 */
export interface SQLConnection {
  query(sql: string): PromiseLike<unknown>;
}

/** A `DatabaseSync` of `node:sqlite`. */
export interface SQLiteConnection {
  readonly isTransaction: boolean;
  prepare(sql: string): { all(): unknown[] };
}

export interface FenceOptions {
  /** Default: "sqlite" for a connection of `node:sqlite`, and otherwise "postgres". */
  dialect?: Dialect;
  /** "table" or "schema.table". Default: "mortise_fence". */
  table?: string;
}

const columns = {
  postgres: "(resource TEXT PRIMARY KEY, token BIGINT NOT NULL)",
  mysql: "(resource VARBINARY(1024) PRIMARY KEY, token BIGINT NOT NULL, version BIGINT NOT NULL) ENGINE = InnoDB",
  sqlite: "(resource TEXT PRIMARY KEY, token INTEGER NOT NULL) WITHOUT ROWID",
};

// MySQL's client timeouts end a transaction whose client stalls, and must be set before the row is locked. The
// statement timeouts must be set afterwards, because the check may wait for the previous holder's timeout.
const clientTimeouts =
  "'wait_timeout', 'net_read_timeout', 'net_write_timeout', " +
  "'idle_transaction_timeout', 'idle_write_transaction_timeout'";
const statementTimeouts = "'max_statement_time', 'max_execution_time'";

const isSQLite = (v: any): v is SQLiteConnection => typeof v?.prepare === "function" && "isTransaction" in v;

function withDefaults({ dialect = "postgres", table = "mortise_fence" }: FenceOptions): Required<FenceOptions> {
  check("dialect", dialect, ["postgres, mysql or sqlite", (v) => Object.hasOwn(columns, v)]);
  const isName = (v: string) => /^(?!\d)\w+(\.(?!\d)\w+)?$/.test(v);
  check("table", table, ["letters, digits, underscores and at most one dot", isName]);
  return { dialect, table };
}

/** Returns the statement that creates the table of the highest token of each lock, unless it exists. */
export function fenceDDL(options: FenceOptions = {}): string {
  const { dialect, table } = withDefaults(options);
  return `CREATE TABLE IF NOT EXISTS ${table} ${columns[dialect]}`;
}

/** Returns a query for MySQL whose result is 0 if the table uses InnoDB. */
function countOtherEngines(table: string): string {
  const [name, schema] = table.split(".").reverse();
  return (
    "SELECT count(*) FROM information_schema.tables " +
    `WHERE table_schema = ${schema ? `'${schema}'` : "DATABASE()"} AND table_name = '${name}' AND engine <> 'InnoDB'`
  );
}

/** The statements that check the tokens of some grants on one connection. */
class Fence {
  readonly driverErrors: DriverErrors;
  private readonly connection: SQLConnection;
  private readonly dialect: Dialect;
  private readonly table: string;
  /** In byte order, so that two transactions cannot deadlock on the rows. */
  private readonly grants: Grant[];
  private readonly undo: string[] = [];
  private mayHaveCommitted = false;

  constructor(
    private readonly source: SQLConnection | SQLiteConnection,
    private readonly held: Grant | Grants,
    options: FenceOptions,
  ) {
    const defaultDialect = isSQLite(source) ? "sqlite" : undefined;
    const { dialect, table } = withDefaults({ ...options, dialect: options.dialect ?? defaultDialect });
    this.dialect = dialect;
    this.table = table;
    if (dialect === "sqlite") check("connection", source, ["a DatabaseSync of node:sqlite", isSQLite]);
    else check("connection", source, ["an object with the method query", (v) => typeof v?.query === "function"]);
    this.connection = isSQLite(source) ? { query: async (sql) => source.prepare(sql).all() } : source;
    this.grants = grantsOf(held);
    for (const { fenced, mode, name } of this.grants) {
      if (fenced && mode === "exclusive") continue;
      throw new InvalidError(`fencing requires an exclusive lock of the strict tier (got "${name}")`);
    }
    if ("totalCount" in source || "getConnection" in source) {
      throw new InvalidError("connection must not be a pool, which would run each statement on another connection");
    }
    held.check();
    this.driverErrors = new DriverErrors(source);
  }

  /** Accepts the results of `pg` and `mysql2`, and a plain array of rows. */
  private async rows(sql: string): Promise<string[][]> {
    const result = await this.connection.query(sql);
    let found: object[] = Array.isArray(result) ? result : (result as { rows: object[] }).rows;
    if (Array.isArray(result) && Array.isArray(result[0])) found = result[0];
    return found.map((row) => Object.values(row).map(String));
  }

  /** A marker is a savepoint, or in PostgreSQL a local setting. It exists only until its transaction ends. */
  private async setMarker(name: string): Promise<void> {
    await this.connection.query(
      this.dialect === "postgres" ? `SELECT set_config('mortise.${name}', 'set', true)` : `SAVEPOINT mortise_${name}`,
    );
  }

  /** Reports whether the transaction of setMarker is still open. It can be asked only once. */
  private async hasMarker(name: string): Promise<boolean> {
    if (this.dialect === "postgres") {
      return (await this.rows(`SELECT current_setting('mortise.${name}', true)`))[0][0] === "set";
    }
    const release = `RELEASE SAVEPOINT mortise_${name}`;
    try {
      await this.connection.query(release);
      return true;
    } catch (e) {
      // Knex adds the statement, and with it the name, to the message of every error of the driver.
      if (String(e).replaceAll(release, "").includes(`mortise_${name}`)) return false;
      throw e;
    }
  }

  async inTransaction(): Promise<boolean> {
    if (isSQLite(this.source)) return this.source.isTransaction; // a savepoint would begin a transaction
    await this.setMarker("probe");
    return this.hasMarker("probe");
  }

  /**
   * Waits for the previous transaction, and ends it if it has a lower token and stalls. Unless `ms` is 0, it also
   * lowers the timeouts to `ms` and sets the marker "fenced".
   */
  private async recordPostgres(grant: Grant, hex: string, ms: number): Promise<void> {
    const { table, grants } = this;
    const resource = `convert_from(decode('${hex}', 'hex'), 'UTF8')`;
    const key = `hashtextextended('${hex}', '${table}'::regclass::oid::bigint)`;
    const seconds = Math.max(Math.ceil(grant.remainingMs / 1000), 1);
    const [first, last] = [grant === grants[0], grant === grants.at(-1)];
    const values: Record<string, unknown> = { table, resource, key, token: grant.token, seconds, ms, first, last };
    const fill = (sql: string) => sql.replace(/\{(\w+)\}/g, (_, name) => String(values[name]));
    if (ms > 0 && (await this.rows(fill(shared.checkAndLimit))).length > 0) return;
    if ((await this.rows(fill(shared.tryAdvisoryLock))).length === 0) {
      if ((await this.rows(fill(shared.ownerIsProtected))).length > 0) warnUnbounded();
      await this.connection.query(fill(shared.awaitAdvisoryLock));
    }
    if (ms === 0) await this.record(grant, resource);
    else if ((await this.rows(fill(shared.checkAndLimit))).length === 0) throw this.staleToken(grant);
  }

  async warnWithoutIdleTimeout(): Promise<void> {
    if (this.dialect === "sqlite") warnUnbounded();
    if (this.dialect === "mysql" && (await this.rows(shared.hasIdleTimeout)).length === 0) warnUnbounded();
  }

  async check(ms = 0): Promise<void> {
    for (const grant of this.grants) {
      // Drivers disagree on placeholders, so the lock name is a literal. SQLite has no escape character, and would
      // decode hexadecimal in the encoding of the database.
      const hex = Buffer.from(grant.name).toString("hex");
      if (this.dialect === "mysql") await this.recordMySQL(grant, `x'${hex}'`);
      else if (this.dialect === "sqlite") await this.record(grant, `'${grant.name.replaceAll("'", "''")}'`);
      else await this.recordPostgres(grant, hex, ms);
      this.held.check(); // the wait for the row may have outlasted a grant
    }
  }

  /**
   * PostgreSQL and SQLite themselves refuse this write if the snapshot lacks the previous write. In PostgreSQL, a
   * SELECT in place of RETURNING could scan the table, because the literal's collation may differ from that of the
   * index. Under SERIALIZABLE its predicate locks would also cover the rows of other locks.
   */
  private async record(grant: Grant, resource: string): Promise<void> {
    const accepted = await this.rows(
      `INSERT INTO ${this.table} AS f (resource, token) VALUES (${resource}, ${grant.token}) ` +
        "ON CONFLICT (resource) DO UPDATE SET token = excluded.token WHERE f.token <= excluded.token RETURNING token",
    );
    if (accepted.length === 0) throw this.staleToken(grant);
  }

  /** docs/reference/fence-sql.md gives the reason for each statement, and for their order. */
  private async recordMySQL(grant: Grant, resource: string): Promise<void> {
    const { table } = this;
    const where = `WHERE resource = ${resource}`;
    await this.connection.query(
      `INSERT INTO ${table} (resource, token, version) VALUES (${resource}, 0, 0) ` +
        "ON DUPLICATE KEY UPDATE token = token",
    );
    const [[highest, version]] = await this.rows(`SELECT token, version FROM ${table} ${where} FOR UPDATE`);
    if (BigInt(highest) > grant.token) throw this.staleToken(grant);
    const [[visible, otherEngines]] = await this.rows(
      `SELECT (SELECT count(*) FROM ${table} ${where} AND version = ${version}) AS visible, ` +
        `(${countOtherEngines(table)}) AS other_engines`,
    );
    if (otherEngines !== "0") {
      throw new InvalidError(`the fence needs row locks; run ALTER TABLE ${table} ENGINE = InnoDB`);
    }
    if (visible !== "1") {
      throw new StaleSnapshotError(
        `stale snapshot for "${grant.name}": the transaction cannot see the last fenced write; ` +
          "roll back, and check the fence before the first read of a new transaction",
      );
    }
    await this.connection.query(`UPDATE ${table} SET token = ${grant.token}, version = version + 1 ${where}`);
  }

  private staleToken({ name, token }: Grant): StaleTokenError {
    return new StaleTokenError(`stale token ${token} for "${name}": a higher token was already accepted`);
  }

  /** Returns the remaining lease in milliseconds, and in MySQL lowers a group of timeouts to it. */
  private async limit(settings: string): Promise<number> {
    const ms = Math.max(Math.floor(this.held.remainingMs), 1); // 0 would disable a timeout
    this.held.check(); // and 1 ms would end the connection
    if (this.dialect !== "mysql") return ms;
    const variables = await this.rows(`SHOW SESSION VARIABLES WHERE Variable_name IN (${settings})`);
    for (const [setting, current] of variables) {
      // These timeouts of MariaDB replace wait_timeout only if they are set.
      if (setting.startsWith("idle_") && Number(current) === 0) continue;
      const value = Math.ceil(ms / 1000) * (setting === "max_execution_time" ? 1000 : 1);
      if (Number(current) > 0 && Number(current) <= value) continue;
      this.undo.push(`SET SESSION ${setting} = ${current}`);
      await this.connection.query(`SET SESSION ${setting} = ${value}`);
    }
    return ms;
  }

  /** Runs `write` in a new transaction. */
  async transact<T>(write: () => T | PromiseLike<T>): Promise<T> {
    await this.connection.query(this.dialect === "sqlite" ? "BEGIN IMMEDIATE" : "BEGIN");
    try {
      await this.check(await this.limit(clientTimeouts));
      await this.limit(statementTimeouts);
      if (this.dialect !== "postgres") await this.setMarker("fenced");
      const result = await write();
      this.held.check();
      if (!(await this.hasMarker("fenced"))) {
        throw new InvalidError(
          "the fenced transaction ended early, so later statements were not fenced; " +
            "do not commit, roll back, run DDL or continue after an error in it",
        );
      }
      this.mayHaveCommitted = true;
      await this.connection.query("COMMIT");
      return result;
    } catch (e) {
      // SQLite has no connection that could fail, but refuses a rollback if the transaction has already ended.
      const connected = (await this.tryQuery("ROLLBACK")) || this.dialect === "sqlite";
      if (connected || this.mayHaveCommitted || e instanceof MortiseError || !this.held.valid) throw e;
      throw this.connectionFailure(e);
    } finally {
      for (const statement of this.undo) await this.tryQuery(statement);
    }
  }

  /** Returns the loss that has preceded a failure, or else the failure. A failed commit may have taken effect. */
  lossOr(failure: unknown): unknown {
    try {
      if (!this.mayHaveCommitted && !(failure instanceof MortiseError)) this.held.check();
      return failure;
    } catch (e) {
      return (e as LostError).withCause(failure);
    }
  }

  /** The error of a statement on a closed connection does not say why it was closed. */
  private connectionFailure(cause: unknown): MortiseError {
    const error = new MortiseError(
      `the fenced transaction for "${this.grants[0].name}" did not commit, because its connection failed ` +
        `(${String(this.driverErrors.first ?? cause)}); the database closes the connection after a pause as long as ` +
        "the remaining lease, so move slow work out of the transaction or raise ttlMs, and retry on a new connection",
    );
    error.cause = cause;
    return error;
  }

  /** Reports whether the statement has succeeded. The server may have closed the connection. */
  private async tryQuery(sql: string): Promise<boolean> {
    try {
      await this.connection.query(sql);
      return true;
    } catch {
      this.driverErrors.preventCrash(); // the driver can emit further errors after the call has ended
      return false;
    }
  }
}

let warned = false;

function warnUnbounded(): void {
  if (warned) return;
  warned = true;
  process.emitWarning(
    "nothing ends the transaction of a paused holder, which then blocks the next one; " +
      "in PostgreSQL connect all holders as one role, in MariaDB set idle_transaction_timeout, " +
      "and in MySQL use fencedTransaction",
    "MortiseWarning",
  );
}

/**
 * Checks the grant's token in the caller's transaction, which it neither commits nor rolls back. Await it before the
 * statements that the lock protects, and roll back after any error. A rollback to an earlier savepoint undoes it.
 * For the result of `lockAll`, it checks the token of each name, in byte order.
 *
 * It changes no setting. In PostgreSQL, if a transaction of the same role with a lower token has the row, and one of
 * its statements or pauses lasts for the grant's remaining lease, the check ends that connection. MariaDB needs
 * idle_transaction_timeout instead. Where neither applies, as in SQLite, it emits one process warning.
 *
 * The caller's own connection can be ended in the same way. The check therefore adds a permanent listener for "error"
 * to a connection of `pg` or `mysql2`: the caller's next statement rejects, and a process warning gives the cause.
 *
 * Rejects with StaleTokenError if a later holder has written, with LostError if the grant is not valid, and with
 * InvalidError if the connection has no transaction. If the transaction's snapshot lacks the last fenced write, it
 * rejects with StaleSnapshotError in MySQL, and with the driver's own error in PostgreSQL and SQLite.
 */
export async function checkFence(
  connection: SQLConnection | SQLiteConnection,
  grant: Grant | Grants,
  options: FenceOptions = {},
): Promise<void> {
  const fence = new Fence(connection, grant, options);
  try {
    if (!(await fence.inTransaction())) {
      throw new InvalidError("the fence must be checked in the transaction of the write, but the connection has none");
    }
    fence.driverErrors.preventCrash();
    await fence.warnWithoutIdleTimeout();
    await fence.check();
  } catch (e) {
    throw fence.lossOr(e);
  }
}

/** The connections of the running calls of fencedTransaction. The database shows a transaction only after BEGIN. */
const busy = new WeakSet<object>();
const outerTransaction = "the connection has a transaction, which the commit would end; call checkFence in it";

/**
 * Runs `write` in one transaction with a check of the grant's token, and commits if the grant is still valid. `write`
 * must use the same connection, and must not commit. In MySQL it must also run no DDL and stop at the first error.
 * The connection must have no open transaction; `checkFence` joins one. For the result of `lockAll`, it checks the
 * token of each name, in byte order, and all grants must stay valid.
 *
 * A paused holder must not block the next one. Each statement, and each gap between statements, is therefore limited to
 * the lease that remains at the start. MySQL, unlike MariaDB, limits only SELECT statements, and SQLite nothing.
 *
 * Rejects with StaleTokenError if a later holder has written, and with LostError if the grant ends before the commit.
 * If a statement or `write` has failed too, that error is the `cause` of the LostError, unless it is a MortiseError.
 * The transaction is rolled back after any error. If `write` has ended it, the error is an InvalidError, and some
 * statements may have committed without the fence. If the connection fails before the commit while the grant is valid,
 * as after too long a pause, the error is a MortiseError whose `cause` is the original error.
 */
export async function fencedTransaction<T>(
  connection: SQLConnection | SQLiteConnection,
  grant: Grant | Grants,
  write: () => T | PromiseLike<T>,
  options: FenceOptions = {},
): Promise<T> {
  const fence = new Fence(connection, grant, options);
  if (busy.has(connection)) throw new InvalidError(outerTransaction);
  busy.add(connection);
  fence.driverErrors.listen();
  try {
    if (await fence.inTransaction()) throw new InvalidError(outerTransaction);
    return await fence.transact(write);
  } catch (e) {
    throw fence.lossOr(e);
  } finally {
    fence.driverErrors.stopListening();
    busy.delete(connection);
  }
}
