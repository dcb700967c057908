package io.github.mortiselock;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;

/** Lowers the timeouts with which a database ends the transaction of a paused client. Stricter ones stay unchanged. */
final class SqlTimeouts {
    private static final String POSTGRES_MARKER = ", set_config('mortise.fenced', 'set', true)";

    private final Connection connection;
    private final Fence.Dialect dialect;
    private final List<String> undo = new ArrayList<>();
    private int streamingTimeout;

    SqlTimeouts(Connection connection, Fence.Dialect dialect) {
        this.connection = connection;
        this.dialect = dialect;
    }

    /** Limits the time for which the client may send no statement or data, or read no result. */
    void limitClient(Duration limit) throws SQLException {
        lower("'idle_in_transaction_session_timeout', 'tcp_user_timeout'", "",
                "'wait_timeout', 'net_read_timeout', 'net_write_timeout', "
                        + "'idle_transaction_timeout', 'idle_write_transaction_timeout'", limit);
        if (dialect == Fence.Dialect.MYSQL) {
            streamingTimeout = ConnectorJ.swapStreamingTimeout(connection, 0);
        }
    }

    /**
     * Limits running statements. MariaDB has only max_statement_time, and MySQL only max_execution_time. In PostgreSQL
     * it also sets the transaction's marker, which saves a round trip.
     */
    void limitStatements(Duration limit) throws SQLException {
        lower("'statement_timeout'", POSTGRES_MARKER, "'max_statement_time', 'max_execution_time'", limit);
    }

    private void lower(String postgres, String otherColumns, String mysql, Duration limit) throws SQLException {
        long millis = Math.max(limit.toMillis(), 1); // 0 disables a timeout
        try (Statement statement = connection.createStatement()) {
            if (dialect == Fence.Dialect.POSTGRES) { // the settings are local to the transaction
                statement.execute("SELECT set_config(name, LEAST(NULLIF(setting::bigint, 0), " + millis
                        + ")::text, true)" + otherColumns + " FROM pg_settings WHERE name IN (" + postgres + ")");
            } else if (dialect == Fence.Dialect.MYSQL) {
                lowerMysql(statement, mysql, (millis + 999) / 1000);
            }
        }
    }

    private void lowerMysql(Statement statement, String names, long seconds) throws SQLException {
        List<String> assignments = new ArrayList<>();
        try (ResultSet rows = statement.executeQuery("SHOW SESSION VARIABLES WHERE Variable_name IN (" + names + ")")) {
            while (rows.next()) {
                String name = rows.getString(1);
                String current = rows.getString(2);
                long limit = name.equals("max_execution_time") ? 1000 * seconds : seconds;
                // MariaDB's idle timeouts replace wait_timeout only if they are set.
                boolean unlimited = Double.parseDouble(current) == 0 && !name.startsWith("idle_");
                if (unlimited || Double.parseDouble(current) > limit) {
                    assignments.add("SESSION " + name + " = " + limit);
                    undo.add("SESSION " + name + " = " + current);
                }
            }
        }
        set(assignments);
    }

    /** Restores MySQL's variables and its driver's setting, which outlive the transaction. */
    void restore() throws SQLException {
        if (streamingTimeout != 0) {
            ConnectorJ.swapStreamingTimeout(connection, streamingTimeout);
        }
        set(undo);
    }

    private void set(List<String> assignments) throws SQLException {
        if (!assignments.isEmpty()) {
            try (Statement statement = connection.createStatement()) {
                statement.execute("SET " + String.join(", ", assignments));
            }
        }
    }
}
