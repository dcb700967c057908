// Connections to the databases of the tests, opened as the guide opens them: without options or listeners.

import type { TestContext } from "node:test";
import type { Dialect } from "mortise-lock";
import mysql from "mysql2/promise";
import pg from "pg";

export type ServerDialect = Exclude<Dialect, "sqlite">;

export const urls: Record<ServerDialect, string> = {
  postgres: process.env.DATABASE_URL!,
  mysql: `mysql://root@${process.env.TEST_MYSQL}/test`,
};

export interface Database {
  query(sql: string): Promise<any>;
}

export async function connect(t: TestContext, dialect: ServerDialect): Promise<Database> {
  const db = dialect === "mysql" ? await mysql.createConnection(urls.mysql) : new pg.Client(urls.postgres);
  if (db instanceof pg.Client) await db.connect();
  t.after(() => db.end());
  return db;
}

/** Returns the values of each row of the result. */
export async function rows(db: Database, sql: string): Promise<string[][]> {
  const result = await db.query(sql);
  return (result.rows ?? result[0]).map((row: object) => Object.values(row).map(String));
}

const server = await mysql.createConnection(urls.mysql);
export const isMariaDB: boolean = (await rows(server, "SELECT version()"))[0][0].includes("MariaDB");
await server.end();
