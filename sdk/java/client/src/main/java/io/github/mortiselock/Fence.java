package io.github.mortiselock;

import io.github.mortiselock.http.Faults;
import java.lang.System.Logger.Level;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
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
            case MYSQL -> "(resource VARBINARY(1024) PRIMARY KEY, token BIGINT NOT NULL) ENGINE = InnoDB";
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
     * @throws IllegalStateException if the source's connection is not in auto-commit mode
     */
    public <T> T transaction(DataSource source, Grant grant, Work<T> work) throws SQLException {
        checkGrant(grant);
        Connection connection = borrow(source);
        try (Transaction transaction = new Transaction(connection);
                Grant.Subscription subscription = grant.onLost(transaction::abort)) {
            connection.setAutoCommit(false);
            T result;
            try {
                check(connection, grant, transaction.timeouts);
                result = work.run(connection);
            } catch (SQLException e) {
                transaction.checkLoss(grant, e);
                throw e;
            }
            transaction.disarm(); // interrupting the commit would leave its outcome unknown
            grant.check();
            connection.commit();
            transaction.committed = true;
            return result;
        }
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
     * back. Call it before the protected write, and roll back on any exception. For PostgreSQL it sets the timeouts of
     * {@link #transaction}. For MySQL it sets none, because they would outlive the transaction, so a caller that pauses
     * blocks the next holder.
     *
     * @throws StaleTokenException if a newer holder has written
     * @throws LockLostException if the grant has ended
     * @throws IllegalStateException if the connection is in auto-commit mode
     */
    public void check(Connection connection, Grant grant) throws SQLException {
        checkGrant(grant);
        if (dialect == Dialect.MYSQL) {
            check(connection, grant.name(), grant.token());
        } else {
            check(connection, grant, new SqlTimeouts(connection, dialect));
        }
    }

    private static void checkGrant(Grant grant) {
        Arguments.require(grant.mode() == Mode.EXCLUSIVE && grant.tier() == Tier.STRICT,
                "a fenced lock must be exclusive and strict", grant.mode() + " and " + grant.tier());
        grant.check();
    }

    private void check(Connection connection, Grant grant, SqlTimeouts timeouts) throws SQLException {
        timeouts.limitClient(grant.remaining());
        check(connection, grant.name(), grant.token());
        // The check may have had to wait until the previous holder's transaction timed out.
        timeouts.limitStatements(grant.remaining());
    }

    /**
     * Checks a token that arrived from elsewhere, in the caller's transaction. It sets no timeouts.
     *
     * @param resource 1 to 1,024 bytes, usually the lock's name
     * @throws StaleTokenException if the resource has accepted a higher token
     */
    public void check(Connection connection, String resource, long token) throws SQLException {
        byte[] bytes = Arguments.text("resource", resource).getBytes(StandardCharsets.UTF_8);
        Arguments.require(bytes.length >= 1 && bytes.length <= 1024, "resource must be 1 to 1024 bytes", bytes.length);
        // A larger token would fence out all future grants.
        Arguments.require(token > 0 && token < 1L << 53, "token must be 1 to 2^53-1", token);
        if (connection.getAutoCommit()) {
            throw new IllegalStateException("a fence needs a transaction, but the connection is in auto-commit mode");
        }
        if (!(dialect == Dialect.MYSQL ? recordMysql(connection, bytes, token) : record(connection, resource, token))) {
            throw new StaleTokenException(
                    "stale token " + token + " for " + resource + ": a higher token was already accepted");
        }
    }

    private boolean record(Connection connection, String resource, long token) throws SQLException {
        try (PreparedStatement upsert = connection.prepareStatement("INSERT INTO " + table + " AS f (resource, token) "
                + "VALUES (?, ?) ON CONFLICT (resource) DO UPDATE SET token = excluded.token "
                + "WHERE f.token <= excluded.token")) {
            upsert.setString(1, resource);
            upsert.setLong(2, token);
            return upsert.executeUpdate() > 0;
        }
    }

    /** Reads the row back, because MySQL's count of affected rows is the same for an equal and a lower token. */
    private boolean recordMysql(Connection connection, byte[] resource, long token) throws SQLException {
        try (PreparedStatement upsert = connection.prepareStatement("INSERT INTO " + table + " (resource, token) "
                        + "VALUES (?, ?) ON DUPLICATE KEY UPDATE token = GREATEST(token, ?)");
                PreparedStatement select =
                        connection.prepareStatement("SELECT token FROM " + table + " WHERE resource = ? FOR UPDATE")) {
            upsert.setBytes(1, resource);
            upsert.setLong(2, token);
            upsert.setLong(3, token);
            upsert.executeUpdate();
            select.setBytes(1, resource);
            try (ResultSet row = select.executeQuery()) {
                return row.next() && row.getLong(1) == token;
            }
        }
    }

    /** A borrowed connection, which another thread may abort until it is disarmed. */
    private final class Transaction implements AutoCloseable {
        final SqlTimeouts timeouts;
        boolean committed;
        private final Connection connection;
        private final ReentrantLock lock = new ReentrantLock();
        private boolean armed = true;
        private volatile LockLostException abortedFor;

        Transaction(Connection connection) {
            this.connection = connection;
            timeouts = new SqlTimeouts(connection, dialect);
        }

        /** Unlocks the fence's row, even if the work keeps running. */
        void abort(LockLostException cause) {
            lock.lock();
            try {
                if (armed) {
                    abortedFor = cause;
                    discard();
                }
            } finally {
                lock.unlock();
            }
        }

        /** Throws the loss that explains a failure, if there is one. The grant may have resumed since. */
        void checkLoss(Grant grant, SQLException symptom) {
            try {
                grant.check();
                if (abortedFor != null) {
                    throw abortedFor;
                }
            } catch (LockLostException lost) {
                lost.addSuppressed(symptom);
                throw lost;
            }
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
        }
    }
}
