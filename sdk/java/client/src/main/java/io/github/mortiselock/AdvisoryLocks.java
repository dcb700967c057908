package io.github.mortiselock;

import io.github.mortiselock.http.Faults;
import java.lang.System.Logger.Level;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.HexFormat;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;

/** The statements with which a holder ends a stalled transaction; see docs/internals/sql-advisory-locks.md. */
final class AdvisoryLocks {
    private static final String TRY_LOCK = """
            SELECT 1 FROM pg_advisory_xact_lock_shared({key} # {token})
            WHERE pg_try_advisory_xact_lock({key})""";
    private static final String OWNER_IS_PROTECTED = """
            SELECT 1 FROM pg_locks JOIN pg_stat_activity USING (pid)
            WHERE locktype = 'advisory' AND granted AND datname = current_database() AND objsubid = 1
            AND ((classid::bigint << 32) | objid::bigint) = {key}
            AND (state_change IS NULL
              OR NOT (pg_has_role(usesysid, 'USAGE') OR pg_has_role('pg_signal_backend', 'USAGE')))""";
    private static final String AWAIT_LOCK = """
            DO $$
            DECLARE
              lock_key bigint = {key};
              configured text = current_setting('lock_timeout');
              max_wait interval = NULLIF(configured, '0');
              one_wait interval = LEAST(max_wait, 2 * current_setting('deadlock_timeout')::interval);
            BEGIN
              LOOP
                BEGIN
                  PERFORM pg_stat_clear_snapshot();
                  PERFORM pg_terminate_backend(pid) FROM (
                    SELECT pid, mode, ((classid::bigint << 32) | objid::bigint) # lock_key AS token
                    FROM pg_locks JOIN pg_stat_activity USING (pid)
                    WHERE locktype = 'advisory' AND granted AND datname = current_database() AND objsubid = 1
                    AND state_change < clock_timestamp() - interval '{seconds} s'
                  ) stalled GROUP BY pid
                  HAVING bool_or(token = 0) AND max(token) FILTER (WHERE mode = 'ShareLock' AND token >> 53 = 0) < {token};
                EXCEPTION WHEN insufficient_privilege THEN NULL;
                END;
                BEGIN
                  PERFORM set_config('lock_timeout', ceil(1000 * extract(epoch FROM one_wait))::text, true);
                  PERFORM pg_advisory_xact_lock(lock_key);
                  PERFORM set_config('lock_timeout', configured, true);
                  RETURN;
                EXCEPTION WHEN lock_not_available THEN
                  IF clock_timestamp() - statement_timestamp() >= max_wait THEN RAISE; END IF;
                END;
              END LOOP;
            END $$""";
    private static final String CHECK_AND_LIMIT = """
            INSERT INTO {table} AS f (resource, token) SELECT {resource}, {token} WHERE CASE
            WHEN (SELECT count(set_config(name, LEAST(NULLIF(setting::bigint, 0), {ms})::text, true)) FROM pg_settings
              WHERE {first} AND name IN ('idle_in_transaction_session_timeout', 'tcp_user_timeout')) >= 0
            THEN (SELECT pg_try_advisory_xact_lock({key}) FROM pg_advisory_xact_lock_shared({key} # {token})) END
            ON CONFLICT (resource) DO UPDATE SET token = excluded.token WHERE f.token <= excluded.token
            RETURNING set_config('mortise.fenced', 'set', true), CASE WHEN {last} THEN
              set_config('statement_timeout', LEAST({ms}, NULLIF(
                1000 * extract(epoch FROM current_setting('statement_timeout')::interval), 0))::int::text, true) END""";
    private static final String HAS_IDLE_TIMEOUT = """
            SELECT 1 FROM DUAL
            WHERE 0 /*M!100300 + @@idle_transaction_timeout + @@idle_write_transaction_timeout */ > 0""";

    private static final AtomicBoolean WARNED = new AtomicBoolean();

    private AdvisoryLocks() {}

    /** Takes the advisory lock, records the token and sets the timeouts. It reports whether the token is accepted. */
    static boolean checkAndLimit(Connection connection, String table, Grant grant, List<Grant> all, long millis)
            throws SQLException {
        String check = fill(CHECK_AND_LIMIT, table, grant).replace("{ms}", Long.toString(millis))
                .replace("{first}", Boolean.toString(grant.equals(all.getFirst())))
                .replace("{last}", Boolean.toString(grant.equals(all.getLast())));
        if (execute(connection, check)) {
            return true;
        }
        take(connection, table, grant);
        return execute(connection, check); // with the advisory lock, only a stale token yields no row
    }

    /** Waits for the previous transaction in PostgreSQL, and ends it if it has a lower token and stalls. */
    static void take(Connection connection, String table, Grant grant) throws SQLException {
        if (!execute(connection, fill(TRY_LOCK, table, grant))) {
            if (execute(connection, fill(OWNER_IS_PROTECTED, table, grant))) {
                warnUnbounded();
            }
            execute(connection, fill(AWAIT_LOCK, table, grant));
        }
    }

    private static String fill(String sql, String table, Grant grant) {
        String hex = HexFormat.of().formatHex(grant.name().getBytes(StandardCharsets.UTF_8));
        return sql.replace("{key}", "hashtextextended('" + hex + "', '{table}'::regclass::oid::bigint)")
                .replace("{resource}", "convert_from(decode('" + hex + "', 'hex'), 'UTF8')")
                .replace("{table}", table).replace("{token}", Long.toString(grant.token()))
                .replace("{seconds}", Long.toString(grant.remaining().toSeconds() + 1));
    }

    /** For the databases that have no advisory locks of a transaction. */
    static void warnWithoutIdleTimeout(Connection connection, Fence.Dialect dialect) throws SQLException {
        if (dialect != Fence.Dialect.MYSQL || !execute(connection, HAS_IDLE_TIMEOUT)) {
            warnUnbounded();
        }
    }

    private static void warnUnbounded() {
        if (!WARNED.getAndSet(true)) {
            String message = "nothing ends the transaction of a paused holder, which then blocks the next one; "
                    + "in PostgreSQL connect all holders as one role, in MariaDB set idle_transaction_timeout, "
                    + "and in MySQL use Fence.transaction";
            Faults.log(Level.WARNING, message, null);
        }
    }

    /** Runs a statement, and reports whether it returns a row. */
    static boolean execute(Connection connection, String sql) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            return statement.execute(sql) && statement.getResultSet().next();
        }
    }
}
