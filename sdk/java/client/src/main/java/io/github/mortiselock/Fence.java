package io.github.mortiselock;

import io.github.mortiselock.http.Faults;
import java.lang.System.Logger.Level;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.locks.ReentrantLock;
import javax.sql.DataSource;

/**
 * A SQL table that stores the highest fencing token of each resource, and rejects a lower one in the transaction of the
 * protected write. It is immutable, and can share its table with the other Mortise SDKs.
 *
 * <p>A check locks the resource's row until the transaction ends, so a stale holder either commits before the new
 * holder's check or is rejected. Equal tokens are accepted. A read on which a write depends must also follow the check.
 * Only exclusive, strict locks can be fenced, and a resource must always be protected by the same lock name.
 */
public final class Fence {
    /** The syntax of a database. */
    public enum Dialect {
        /** PostgreSQL. */
        POSTGRES,
        /** MySQL or MariaDB, with InnoDB tables. DDL ends a transaction there, and must not follow a check. */
        MYSQL,
        /** SQLite 3.24 or newer. It has no server that could enforce timeouts. */
        SQLITE
    }

    /**
     * The body of a transaction. It must not commit, roll back or close the connection.
     *
     * @param <T> the type of its result
     */
    @FunctionalInterface
    public interface Work<T> {
        /** Runs the statements of the transaction. */
        T run(Connection connection) throws SQLException;
    }

    private final Dialect dialect;
    private final String table;

    /** Creates a fence with the table {@code mortise_fence}. */
    public Fence(Dialect dialect) {
        this(dialect, "mortise_fence");
    }

    /** Creates a fence with a table named "table" or "schema.table", in letters, digits and underscores. */
    public Fence(Dialect dialect, String table) {
        Arguments.require(table.length() <= 127 && table.matches("[A-Za-z_]\\w*(\\.[A-Za-z_]\\w*)?"),
                "table must be letters, digits, underscores and one dot, at most 127 bytes", table);
        this.dialect = Objects.requireNonNull(dialect, "dialect");
        this.table = table;
    }

    /** Returns the statement that creates the table if it does not exist. */
    public String ddl() {
        return "CREATE TABLE IF NOT EXISTS " + table + " " + switch (dialect) {
            case POSTGRES -> "(resource TEXT PRIMARY KEY, token BIGINT NOT NULL)";
            case SQLITE -> "(resource TEXT PRIMARY KEY, token INTEGER NOT NULL) WITHOUT ROWID";
            // A text column would ignore case and trailing spaces, and so merge the rows of different locks.
            case MYSQL -> "(resource VARBINARY(1024) PRIMARY KEY, token BIGINT NOT NULL, version BIGINT NOT NULL) "
                    + "ENGINE = InnoDB";
        };
    }

    /**
     * Begins a transaction, checks the grant's token, runs the work and commits. It rolls back if any step fails. If
     * the grant is lost before the commit starts, the connection is aborted. Only statements on that connection are
     * fenced. If a framework manages the transaction, call {@link #check(Connection, Grant)} instead.
     *
     * <p>A paused holder must not block the next one on the fence's row. Each statement, and each gap between
     * statements, is therefore limited to the lease that remains at the start, normally at least 60% of the TTL, unless
     * the database has stricter limits. Slower steps need a longer TTL. For {@link Dialect#MYSQL} the limits are
     * rounded up to seconds, and MySQL, unlike MariaDB, limits only SELECT statements.
     *
     * @return the result of the work
     * @throws StaleTokenException if a newer holder has written
     * @throws LockLostException if the grant ended before the commit
     * @throws IllegalStateException if the source's connection is not in auto-commit mode, or if the work has ended the
     *     transaction
     */
    public <T> T transaction(DataSource source, Grant grant, Work<T> work) throws SQLException {
        return transaction(source, List.of(grant), grant::check, work);
    }

    /**
     * Is like {@link #transaction(DataSource, Grant, Work)} for the result of {@link MortiseClient#lockAll}. It checks
     * the names in byte order, so that two transactions cannot deadlock on the fence's rows, and rolls back if any of
     * the grants ends.
     */
    public <T> T transaction(DataSource source, Grants grants, Work<T> work) throws SQLException {
        return transaction(source, grants.all(), grants::check, work);
    }

    private <T> T transaction(DataSource source, List<Grant> grants, Runnable checkValid, Work<T> work)
            throws SQLException {
        grants.forEach(Fence::checkGrant);
        checkValid.run();
        Connection connection = borrow(source);
        try (Transaction transaction = new Transaction(connection)) {
            transaction.abortAtLoss(grants);
            connection.setAutoCommit(false);
            T result;
            try {
                long millis = millisLeft(grants);
                transaction.timeouts.limitClient(millis);
                for (Grant grant : grants) {
                    requireAccepted(grant.name(), grant.token(), switch (dialect) {
                        case POSTGRES -> AdvisoryLocks.checkAndLimit(connection, table, grant, grants, millis);
                        case MYSQL -> recordMysql(connection, grant.name(), grant.token());
                        case SQLITE -> record(connection, grant.name(), grant.token());
                    });
                }
                checkValid.run(); // the wait for a row may have outlasted a grant
                transaction.timeouts.limitStatements(millisLeft(grants)); // last, so as not to limit that wait
                if (dialect != Dialect.POSTGRES) {
                    AdvisoryLocks.execute(connection, "SAVEPOINT mortise_fenced");
                }
                result = work.run(connection);
                if (!transaction.hasMarker()) {
                    throw new IllegalStateException("the fenced transaction ended early, so later statements were not "
                            + "fenced; do not commit, roll back, run DDL or continue after an error in it");
                }
            } catch (SQLException | RuntimeException e) {
                transaction.checkLoss(checkValid, e);
                throw e;
            }
            transaction.disarm(); // interrupting the commit would leave its outcome unknown
            checkValid.run();
            connection.commit();
            transaction.committed = true;
            return result;
        }
    }

    /** Returns at least 1, because 0 disables a timeout. */
    private static long millisLeft(List<Grant> grants) {
        return Math.max(grants.stream().mapToLong(grant -> grant.remaining().toMillis()).min().orElseThrow(), 1);
    }

    /** Returns a connection without a transaction. JDBC can rule one out only in auto-commit mode. */
    private static Connection borrow(DataSource source) throws SQLException {
        Connection connection = source.getConnection();
        try {
            if (!connection.getAutoCommit()) {
                throw new IllegalStateException("the connection is not in auto-commit mode, so a commit could include "
                        + "another transaction's work; call Fence.check in that transaction instead");
            }
            return connection;
        } catch (SQLException | RuntimeException e) {
            try (connection) {
                throw e;
            }
        }
    }

    /**
     * Checks a grant's token in a transaction that the caller or a framework manages, and neither commits nor rolls
     * back. Call it before the statements that the lock protects, and roll back on any exception.
     *
     * <p>It changes no setting. In PostgreSQL, if a transaction of the same role with a lower token has the row, and
     * one of its statements or pauses lasts for the grant's remaining lease, the check ends that connection. MariaDB
     * needs idle_transaction_timeout instead. Where neither applies, it logs one warning.
     *
     * <p>In a transaction of Spring, it then flushes Hibernate's pending changes, refreshes the managed entities, and
     * clears MyBatis's local cache, so that neither returns values from before the lock. Without Spring, use
     * {@link HibernateFence}.
     *
     * @throws StaleTokenException if a newer holder has written
     * @throws StaleSnapshotException if a transaction of MySQL began to read before the last fenced write, which other
     *     databases report with an SQLException; or if an outdated entity has pending changes
     * @throws LockLostException if the grant has ended
     * @throws IllegalStateException if the connection is in auto-commit mode, or in MySQL the table does not use InnoDB
     */
    public void check(Connection connection, Grant grant) throws SQLException {
        join(connection, grant);
        refreshCaches();
    }

    /** Is like {@link #check(Connection, Grant)} for each name of {@link MortiseClient#lockAll}, in byte order. */
    public void check(Connection connection, Grants grants) throws SQLException {
        joinAll(connection, grants);
        refreshCaches();
    }

    void joinAll(Connection connection, Grants grants) throws SQLException {
        grants.check();
        for (Grant grant : grants.all()) {
            join(connection, grant);
        }
        grants.check(); // the wait for a later row may have outlasted an earlier grant
    }

    private static void refreshCaches() {
        if (Frameworks.SPRING) {
            SpringCaches.refresh();
        }
    }

    void join(Connection connection, Grant grant) throws SQLException {
        checkGrant(grant);
        try {
            requireTransaction(connection);
            if (dialect == Dialect.POSTGRES) {
                AdvisoryLocks.take(connection, table, grant);
            } else {
                AdvisoryLocks.warnWithoutIdleTimeout(connection, dialect);
            }
            checkToken(connection, grant.name(), grant.token());
        } catch (SQLException e) {
            preferLoss(grant::check, e);
            throw e;
        }
        grant.check(); // the wait for the row may have outlasted the grant
    }

    /** Throws the loss that explains a failure of the database or the work, if there is a loss. */
    private static void preferLoss(Runnable checkValid, Exception symptom) {
        if (symptom instanceof MortiseException) {
            return;
        }
        try {
            checkValid.run();
        } catch (LockLostException lost) {
            lost.addSuppressed(symptom);
            throw lost;
        }
    }

    private static void requireTransaction(Connection connection) throws SQLException {
        if (connection.getAutoCommit()) {
            throw new IllegalStateException("a fence needs a transaction, but the connection is in auto-commit mode");
        }
    }

    private static void checkGrant(Grant grant) {
        Arguments.require(grant.mode() == Mode.EXCLUSIVE && grant.tier() == Tier.STRICT,
                "a fenced lock must be exclusive and strict", grant.mode() + " and " + grant.tier());
        grant.check();
    }

    /**
     * Like {@link #check(Connection, Grant)}, for a token that arrived from elsewhere. It has no lease to bound the
     * transaction by, so a caller that pauses blocks the next holder.
     *
     * @param resource 1 to 1,024 bytes, usually the lock's name
     * @throws StaleTokenException if the resource has accepted a higher token
     */
    public void check(Connection connection, String resource, long token) throws SQLException {
        checkToken(connection, resource, token);
        refreshCaches();
    }

    private void checkToken(Connection connection, String resource, long token) throws SQLException {
        byte[] bytes = Arguments.text("resource", resource).getBytes(StandardCharsets.UTF_8);
        Arguments.require(bytes.length >= 1 && bytes.length <= 1024, "resource must be 1 to 1024 bytes", bytes.length);
        // A larger token would fence out all future grants.
        Arguments.require(token > 0 && token < 1L << 53, "token must be 1 to 2^53-1", token);
        requireTransaction(connection);
        requireAccepted(resource, token, dialect == Dialect.MYSQL
                ? recordMysql(connection, resource, token) : record(connection, resource, token));
    }

    private static void requireAccepted(String resource, long token, boolean accepted) {
        if (!accepted) {
            throw new StaleTokenException(
                    "stale token " + token + " for " + resource + ": a higher token was already accepted");
        }
    }

    /** PostgreSQL and SQLite themselves refuse this write if the snapshot lacks the previous one. */
    private boolean record(Connection connection, String resource, long token) throws SQLException {
        try (PreparedStatement upsert = connection.prepareStatement("INSERT INTO " + table + " AS f (resource, token) "
                + "VALUES (?, ?) ON CONFLICT (resource) DO UPDATE SET token = excluded.token "
                + "WHERE f.token <= excluded.token")) {
            upsert.setString(1, resource);
            upsert.setLong(2, token);
            return upsert.executeUpdate() > 0;
        }
    }

    /** docs/reference/fence-sql.md gives the reason for each statement, and for their order. */
    private boolean recordMysql(Connection connection, String resource, long token) throws SQLException {
        String key = "x'" + HexFormat.of().formatHex(resource.getBytes(StandardCharsets.UTF_8)) + "'";
        String where = " WHERE resource = " + key;
        try (Statement statement = connection.createStatement()) {
            statement.executeUpdate("INSERT INTO " + table + " (resource, token, version) VALUES (" + key + ", 0, 0) "
                    + "ON DUPLICATE KEY UPDATE token = token");
            ResultSet latest = queryRow(statement, "SELECT token, version FROM " + table + where + " FOR UPDATE");
            if (latest.getLong("token") > token) {
                return false;
            }
            long version = latest.getLong("version");
            ResultSet counts = queryRow(statement, "SELECT (SELECT count(*) FROM " + table + where + " AND version = "
                    + version + ") AS visible, (" + countOtherEngines() + ") AS other_engines");
            if (counts.getLong("other_engines") > 0) {
                throw new IllegalStateException(
                        "the fence needs row locks; run ALTER TABLE " + table + " ENGINE = InnoDB");
            }
            if (counts.getLong("visible") == 0) {
                throw new StaleSnapshotException("stale snapshot for " + resource
                        + ": the transaction cannot see the last fenced write; "
                        + "roll back, and check the fence before the first read of a new transaction");
            }
            // A driver may replay these statements on a new connection and ignore their results, as MariaDB's does with
            // transactionReplay. If another transaction has passed the check since, the subquery fails the replay.
            statement.executeUpdate("UPDATE " + table + " SET token = IF(version = " + version + ", " + token
                    + ", (SELECT token UNION ALL SELECT token)), version = version + 1" + where);
            return true;
        }
    }

    /** Returns a query for MySQL whose result is 0 if the table uses InnoDB. */
    private String countOtherEngines() {
        int dot = table.indexOf('.');
        String schema = dot < 0 ? "DATABASE()" : "'" + table.substring(0, dot) + "'";
        return "SELECT count(*) FROM information_schema.tables WHERE table_schema = " + schema
                + " AND table_name = '" + table.substring(dot + 1) + "' AND engine <> 'InnoDB'";
    }

    /** Returns the only row of a query. The statement closes it. */
    private static ResultSet queryRow(Statement statement, String query) throws SQLException {
        ResultSet row = statement.executeQuery(query);
        row.next();
        return row;
    }

    /** A borrowed connection, which another thread may abort until it is disarmed. */
    private final class Transaction implements AutoCloseable {
        final SqlTimeouts timeouts;
        boolean committed;
        private final Connection connection;
        private final ReentrantLock lock = new ReentrantLock();
        private final List<Grant.Subscription> subscriptions = new ArrayList<>();
        private boolean armed = true;
        private volatile LockLostException abortedFor;

        Transaction(Connection connection) {
            this.connection = connection;
            timeouts = new SqlTimeouts(connection, dialect);
        }

        /** Reports, only once, whether the check's savepoint or PostgreSQL's local setting still exists. */
        boolean hasMarker() throws SQLException {
            if (dialect == Dialect.POSTGRES) {
                return AdvisoryLocks.execute(connection,
                        "SELECT 1 WHERE current_setting('mortise.fenced', true) = 'set'");
            }
            try {
                AdvisoryLocks.execute(connection, "RELEASE SAVEPOINT mortise_fenced");
                return true;
            } catch (SQLException e) {
                if (e.toString().contains("mortise_fenced")) {
                    return false;
                }
                throw e;
            }
        }

        void abortAtLoss(List<Grant> grants) {
            grants.forEach(grant -> subscriptions.add(grant.whenLost(this::abort)));
        }

        /** Unlocks the fence's rows, even if the work keeps running. */
        private void abort(LockLostException cause) {
            lock.lock();
            try {
                if (armed && abortedFor == null) {
                    abortedFor = cause;
                    discard();
                }
            } finally {
                lock.unlock();
            }
        }

        /** Also throws the loss that has aborted the transaction, because the grant may have resumed since. */
        void checkLoss(Runnable checkValid, Exception symptom) {
            preferLoss(() -> {
                checkValid.run();
                if (abortedFor != null) {
                    throw abortedFor;
                }
            }, symptom);
        }

        void disarm() {
            lock.lock();
            armed = false;
            lock.unlock();
        }

        private void discard() {
            try {
                connection.abort(Runnable::run);
            } catch (SQLException e) {
                Faults.log(Level.DEBUG, "cannot abort a fenced transaction", e);
            }
        }

        /** Throws nothing, because a failure after the commit must not be mistaken for one of the transaction. */
        @Override
        public void close() {
            disarm();
            try (connection) {
                try {
                    if (!committed) {
                        connection.rollback();
                    }
                    timeouts.restore();
                    connection.setAutoCommit(true);
                } catch (SQLException e) {
                    discard(); // a pool must not reuse it
                }
            } catch (SQLException e) {
                Faults.log(Level.DEBUG, "cannot close the connection of a fenced transaction", e);
            }
            subscriptions.forEach(Grant.Subscription::close);
        }
    }
}
