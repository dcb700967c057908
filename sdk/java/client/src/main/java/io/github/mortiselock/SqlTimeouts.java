package io.github.mortiselock;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;

/** Lowers the timeouts with which MySQL ends the transaction of a paused client. Stricter ones stay unchanged. */
final class SqlTimeouts {
    private final Connection connection;
    private final Fence.Dialect dialect;
    private final List<String> undo = new ArrayList<>();
    private int streamingTimeout;

    SqlTimeouts(Connection connection, Fence.Dialect dialect) {
        this.connection = connection;
        this.dialect = dialect;
    }

    /** Limits the time for which the client may send no statement or data, or read no result. */
    void limitClient(long millis) throws SQLException {
        lower("'wait_timeout', 'net_read_timeout', 'net_write_timeout', "
                + "'idle_transaction_timeout', 'idle_write_transaction_timeout'", millis);
        streamingTimeout = dialect == Fence.Dialect.MYSQL ? ConnectorJ.swapStreamingTimeout(connection, 0) : 0;
    }

    /** Limits running statements. MariaDB has only max_statement_time, and MySQL only max_execution_time. */
    void limitStatements(long millis) throws SQLException {
        lower("'max_statement_time', 'max_execution_time'", millis);
    }

    private void lower(String names, long millis) throws SQLException {
        if (dialect != Fence.Dialect.MYSQL) {
            return;
        }
        List<String> assignments = new ArrayList<>();
        try (Statement statement = connection.createStatement(); ResultSet rows =
                statement.executeQuery("SHOW SESSION VARIABLES WHERE Variable_name IN (" + names + ")")) {
            while (rows.next()) {
                String name = rows.getString(1);
                String current = rows.getString(2);
                long limit = Math.ceilDiv(millis, 1000) * (name.equals("max_execution_time") ? 1000 : 1);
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
            AdvisoryLocks.execute(connection, "SET " + String.join(", ", assignments));
        }
    }
}
