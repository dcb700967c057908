// Transactions that the database rejects once a later holder of the lock has written. The table is that of the other
// SDKs; docs/use/fencing.md explains it.

import { InvalidError, StaleTokenError } from "./errors.js";
import type { Grant } from "./grant.js";
import { check } from "./options.js";

/** "mysql" includes MariaDB. */
export type Dialect = "postgres" | "mysql";

/** One connection, not a pool: a client of `pg`, or a connection of `mysql2/promise`. */
export interface SQLConnection {
  query(sql: string): Promise<unknown>;
}

export interface FenceOptions {
  /** Default: "postgres". */
  dialect?: Dialect;
  /** "table" or "schema.table". Default: "mortise_fence". */
  table?: string;
}

// The client timeouts end a transaction whose client stalls, and must be set before the row is locked. The statement
// timeouts must be set afterwards, because the check may wait for the previous holder's timeout.
const dialects = {
  postgres: {
    columns: "(resource TEXT PRIMARY KEY, token BIGINT NOT NULL)",
    clientTimeouts: "'idle_in_transaction_session_timeout', 'tcp_user_timeout'",
    statementTimeouts: "'statement_timeout'",
  },
  mysql: {
    columns: "(resource VARBINARY(1024) PRIMARY KEY, token BIGINT NOT NULL) ENGINE = InnoDB",
    clientTimeouts: "'wait_timeout', 'net_write_timeout'",
    statementTimeouts: "'max_statement_time', 'max_execution_time'",
  },
};

function withDefaults({ dialect = "postgres", table = "mortise_fence" }: FenceOptions): Required<FenceOptions> {
  check("dialect", dialect, ["postgres or mysql", (v) => Object.hasOwn(dialects, v)]);
  check("table", table, ["letters, digits, underscores and at most one dot", (v) => /^(?!\d)\w+(\.(?!\d)\w+)?$/.test(v)]);
  return { dialect, table };
}

/** Returns the statement that creates the table of the highest token of each lock, unless it exists. */
export function fenceDDL(options: FenceOptions = {}): string {
  const { dialect, table } = withDefaults(options);
  return `CREATE TABLE IF NOT EXISTS ${table} ${dialects[dialect].columns}`;
}

/**
 * Runs `write` in one transaction with a check of the grant's token, and commits if the grant is still valid. `write`
 * must use the same connection, and must not commit. In MySQL it must also run no DDL and stop at the first error.
 *
 * A paused holder must not block the next one. Each statement, and each gap between statements, is therefore limited to
 * the lease that remains at the start. MySQL, unlike MariaDB, limits only SELECT statements.
 *
 * Rejects with StaleTokenError if a later holder has written, and with LostError if the grant ends before the commit.
 * The transaction is rolled back after any error.
 */
export async function fencedTransaction<T>(
  connection: SQLConnection,
  grant: Grant,
  write: () => Promise<T>,
  options: FenceOptions = {},
): Promise<T> {
  const { dialect, table } = withDefaults(options);
  const { name, token } = grant;
  if (!grant.fenced || grant.mode !== "exclusive") {
    throw new InvalidError(`fencing requires an exclusive lock of the strict tier (got "${name}")`);
  }
  if ("totalCount" in connection || "getConnection" in connection) {
    throw new InvalidError("connection must not be a pool, which would run each statement on another connection");
  }
  const rows = async (sql: string): Promise<string[][]> => {
    const result = await connection.query(sql);
    const found: object[] = Array.isArray(result) ? result[0] : (result as { rows: object[] }).rows;
    return found.map((row) => Object.values(row).map(String));
  };
  const undo: string[] = []; // MySQL's settings outlive the transaction
  const limit = async (settings: string) => {
    const ms = Math.max(Math.floor(grant.remainingMs), 1); // 0 would disable a timeout
    if (dialect === "postgres") {
      const value = `LEAST(NULLIF(setting::bigint, 0), ${ms})::text`;
      await connection.query(`SELECT set_config(name, ${value}, true) FROM pg_settings WHERE name IN (${settings})`);
      return;
    }
    for (const [setting, current] of await rows(`SHOW SESSION VARIABLES WHERE Variable_name IN (${settings})`)) {
      const value = Math.ceil(ms / 1000) * (setting === "max_execution_time" ? 1000 : 1);
      if (Number(current) > 0 && Number(current) <= value) continue;
      undo.push(`SET SESSION ${setting} = ${current}`);
      await connection.query(`SET SESSION ${setting} = ${value}`);
    }
  };
  // Drivers disagree on placeholders, so the lock name is a hexadecimal literal.
  const hex = Buffer.from(name).toString("hex");
  const resource = dialect === "mysql" ? `x'${hex}'` : `convert_from(decode('${hex}', 'hex'), 'UTF8')`;
  const row = `(resource, token) VALUES (${resource}, ${token})`;
  const record =
    dialect === "mysql"
      ? `${row} ON DUPLICATE KEY UPDATE token = GREATEST(token, ${token})`
      : `AS f ${row} ON CONFLICT (resource) DO UPDATE SET token = GREATEST(f.token, ${token})`;

  grant.check();
  await connection.query("BEGIN");
  try {
    await limit(dialects[dialect].clientTimeouts);
    await connection.query(`INSERT INTO ${table} ${record}`);
    const [[highest]] = await rows(`SELECT token FROM ${table} WHERE resource = ${resource} FOR UPDATE`);
    if (Number(highest) !== token) {
      throw new StaleTokenError(`stale token ${token} for "${name}": a higher token was already accepted`);
    }
    await limit(dialects[dialect].statementTimeouts);
    const result = await write();
    grant.check();
    await connection.query("COMMIT");
    return result;
  } catch (e) {
    await connection.query("ROLLBACK").catch(() => {}); // the server may have closed the connection
    throw e;
  } finally {
    for (const statement of undo) await connection.query(statement).catch(() => {});
  }
}
