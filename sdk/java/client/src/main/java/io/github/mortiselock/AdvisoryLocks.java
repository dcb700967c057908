package io.github.mortiselock;

import io.github.mortiselock.http.Faults;
import java.lang.System.Logger.Level;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.HexFormat;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.UnaryOperator;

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
    private static final String HAS_IDLE_TIMEOUT = """
            SELECT 1 FROM DUAL
            WHERE 0 /*M!100300 + @@idle_transaction_timeout + @@idle_write_transaction_timeout */ > 0""";

    private static final AtomicBoolean WARNED = new AtomicBoolean();

    private AdvisoryLocks() {}

    /** Waits for the previous transaction in PostgreSQL, and ends it if it has a lower token and stalls. */
    static void take(Connection connection, String table, Grant grant) throws SQLException {
        String hex = HexFormat.of().formatHex(grant.name().getBytes(StandardCharsets.UTF_8));
        String key = "hashtextextended('" + hex + "', '" + table + "'::regclass::oid::bigint)";
        UnaryOperator<String> fill = sql -> sql.replace("{key}", key)
                .replace("{token}", Long.toString(grant.token()))
                .replace("{seconds}", Long.toString(grant.remaining().toSeconds() + 1));
        try (Statement statement = connection.createStatement()) {
            if (hasRows(statement, fill.apply(TRY_LOCK))) {
                return;
            }
            if (hasRows(statement, fill.apply(OWNER_IS_PROTECTED))) {
                warnUnbounded();
            }
            statement.execute(fill.apply(AWAIT_LOCK));
        }
    }

    /** For the databases that have no advisory locks of a transaction. */
    static void warnWithoutIdleTimeout(Connection connection, Fence.Dialect dialect) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            if (dialect != Fence.Dialect.MYSQL || !hasRows(statement, HAS_IDLE_TIMEOUT)) {
                warnUnbounded();
            }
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

    private static boolean hasRows(Statement statement, String query) throws SQLException {
        try (ResultSet row = statement.executeQuery(query)) {
            return row.next();
        }
    }
}
