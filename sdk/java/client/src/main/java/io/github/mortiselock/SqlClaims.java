package io.github.mortiselock;

import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.HexFormat;

/** The statements with which a holder ends a stalled transaction. docs/internals/sql-claims.md explains them. */
final class SqlClaims {
    private static final String POSTGRES = """
            DO $$
            DECLARE
              claim bigint = {key};
              configured text = current_setting('lock_timeout');
              max_wait interval = NULLIF(configured, '0');
              one_wait interval = LEAST(max_wait, 2 * current_setting('deadlock_timeout')::interval);
            BEGIN
              LOOP
                PERFORM pg_stat_clear_snapshot();
                PERFORM pg_terminate_backend(pid) FROM pg_locks JOIN pg_stat_activity USING (pid)
                  WHERE locktype = 'advisory' AND granted AND datname = current_database()
                  AND objsubid = 1 AND ((classid::bigint << 32) | objid::bigint) = claim
                  AND COALESCE(state_change, statement_timestamp()) < clock_timestamp() - interval '{seconds} s';
                BEGIN
                  PERFORM set_config('lock_timeout', ceil(1000 * extract(epoch FROM one_wait))::text, true);
                  PERFORM pg_advisory_xact_lock(claim);
                  PERFORM set_config('lock_timeout', configured, true);
                  RETURN;
                EXCEPTION WHEN lock_not_available THEN
                  IF clock_timestamp() - statement_timestamp() >= max_wait THEN RAISE; END IF;
                END;
              END LOOP;
            END $$""";
    private static final String MARIADB = """
            BEGIN NOT ATOMIC
              DECLARE prefix VARBINARY(1001) DEFAULT CONCAT(LEFT({resource}, 1000), x'00');
              DECLARE waited, matches INT DEFAULT 0;
              waiting: LOOP
                BEGIN
                  DECLARE EXIT HANDLER FOR 1205 IF waited >= @@innodb_lock_wait_timeout THEN RESIGNAL; END IF;
                  SET waited = waited + 2;
                  SET STATEMENT innodb_lock_wait_timeout = 2 FOR
                    INSERT INTO {table} (resource, token, version) VALUES ({resource}, 0, 0)
                    ON DUPLICATE KEY UPDATE token = token;
                  LEAVE waiting;
                END;
                FOR stalled IN (SELECT id FROM information_schema.processlist WHERE time_ms >= 1000 * {seconds}) DO
                  BEGIN
                    DECLARE EXIT HANDLER FOR 1205 BEGIN
                      DECLARE EXIT HANDLER FOR 1094 BEGIN END;
                      KILL CONNECTION stalled.id;
                    END;
                    SET STATEMENT innodb_lock_wait_timeout = 0 FOR
                      SELECT count(*) INTO matches FROM {table}
                      WHERE resource = CONCAT(prefix, stalled.id) LOCK IN SHARE MODE;
                  END;
                END FOR;
              END LOOP;
              BEGIN
                DECLARE EXIT HANDLER FOR 1205 BEGIN END;
                SET STATEMENT innodb_lock_wait_timeout = 0 FOR
                  INSERT INTO {table} (resource, token, version) VALUES (CONCAT(prefix, CONNECTION_ID()), 0, 0);
                DELETE FROM {table} WHERE resource = CONCAT(prefix, CONNECTION_ID());
              END;
            END""";
    private static final String MARIADB_SUPPORT = "SELECT INSTR(VERSION(), 'MariaDB') > 0 "
            + "AND @@innodb_rollback_on_timeout = 0 AND INSTR(@@sql_mode, 'ORACLE') = 0";

    private SqlClaims() {}

    /** Takes the claim of a grant's resource, and reports whether the database has claims. */
    static boolean take(Connection connection, Fence.Dialect dialect, String table, Grant grant) throws SQLException {
        String hex = HexFormat.of().formatHex(grant.name().getBytes(StandardCharsets.UTF_8));
        String seconds = Long.toString(grant.remaining().toSeconds() + 1);
        try (Statement statement = connection.createStatement()) {
            if (dialect == Fence.Dialect.POSTGRES) {
                String key = "hashtextextended('" + hex + "', '" + table + "'::regclass::oid::bigint)";
                if (!isTrue(statement, "SELECT pg_try_advisory_xact_lock(" + key + ")")) {
                    statement.execute(POSTGRES.replace("{key}", key).replace("{seconds}", seconds));
                }
                return true;
            }
            if (dialect == Fence.Dialect.MYSQL && isTrue(statement, MARIADB_SUPPORT)) {
                statement.execute(MARIADB.replace("{table}", table)
                        .replace("{resource}", "x'" + hex + "'")
                        .replace("{seconds}", seconds));
                return true;
            }
            return false;
        }
    }

    private static boolean isTrue(Statement statement, String query) throws SQLException {
        try (ResultSet row = statement.executeQuery(query)) {
            return row.next() && row.getBoolean(1);
        }
    }
}
