package io.github.mortiselock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTimeoutPreemptively;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import io.github.mortiselock.Fence.Dialect;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.EnumSource;
import org.sqlite.ProgressHandler;

class FenceTest extends ServerTest {
    /** Whether the dialect MYSQL has MySQL and its driver, instead of MariaDB and its driver. */
    private static final boolean CONNECTOR_J = System.getenv().getOrDefault("TEST_JDBC_MYSQL", "").contains(":mysql:");
    private static final String THOUSAND =
            "WITH RECURSIVE s (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 1000) ";

    private Fence fence;
    private DataSource source;
    private String table;

    private void open(Dialect dialect, String name) throws SQLException {
        String url = System.getenv("TEST_JDBC_" + dialect);
        source = proxy(DataSource.class, (proxy, method, args) -> DriverManager.getConnection(url));
        fence = new Fence(dialect, "fence_" + name);
        table = name;
        try (Connection connection = source.getConnection()) {
            update(connection, fence.ddl());
            update(connection, "CREATE TABLE " + table + " (n INTEGER)");
        }
    }

    private static int update(Connection connection, String sql) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            return statement.executeUpdate(sql);
        }
    }

    private static String query(Connection connection, String sql) throws SQLException {
        try (Statement statement = connection.createStatement(); ResultSet row = statement.executeQuery(sql)) {
            row.next();
            return row.getString(1);
        }
    }

    private int insert(Connection connection) throws SQLException {
        return update(connection, "INSERT INTO " + table + " VALUES (1)");
    }

    private void assertRows(int expected) throws SQLException {
        try (Connection connection = source.getConnection()) {
            assertEquals(String.valueOf(expected), query(connection, "SELECT COUNT(*) FROM " + table));
        }
    }

    @ParameterizedTest
    @EnumSource
    void acceptsEqualTokensAndRejectsLowerOnes(Dialect dialect) throws Exception {
        open(dialect, "tokens");
        Grant grant = client.lock("fence/tokens");
        assertEquals(1, fence.transaction(source, grant, this::insert));
        try (Connection connection = source.getConnection()) {
            assertThrows(IllegalStateException.class, () -> fence.check(connection, grant));
            connection.setAutoCommit(false);
            fence.check(connection, grant);
            fence.check(connection, grant.name(), grant.token() + 1);
            connection.commit();
        }
        assertThrows(StaleTokenException.class, () -> fence.transaction(source, grant, this::insert));
        Grant shared = client.lock("fence/shared", LockOptions.shared());
        assertThrows(IllegalArgumentException.class, () -> fence.transaction(source, shared, this::insert));
        assertRows(1);
    }

    @Test
    void transactionAddsTwoStatementsInPostgres() throws Exception {
        open(Dialect.POSTGRES, "statements");
        AtomicLong statements = new AtomicLong();
        try (Connection connection = source.getConnection()) {
            Connection counting = proxy(Connection.class, (proxy, method, args) -> {
                if (method.getName().endsWith("Statement")) {
                    statements.incrementAndGet();
                }
                return method.invoke(connection, args);
            });
            fence.transaction(lend(counting), client.lock("fence/statements"), unused -> 0);
        }
        assertEquals(2, statements.get());
    }

    @ParameterizedTest
    @EnumSource
    void lockAllIsCheckedInByteOrder(Dialect dialect) throws Exception {
        open(dialect, "several");
        String first = "fence/several/\uff21";
        String second = "fence/several/🔒"; // precedes the other in UTF-16
        Grants grants = client.lockAll(List.of(second, first));
        assertEquals(1, fence.transaction(source, grants, this::insert));
        try (Connection connection = source.getConnection()) {
            assertEquals("2", query(connection, "SELECT COUNT(*) FROM fence_several"));
            connection.setAutoCommit(false);
            fence.check(connection, grants);
            for (String stale : List.of(second, first)) {
                fence.check(connection, stale, grants.get(stale).token() + 1);
                connection.commit();
                for (Executable form : List.<Executable>of(
                        () -> fence.transaction(source, grants, this::insert), () -> fence.check(connection, grants))) {
                    String message = assertThrows(StaleTokenException.class, form).getMessage();
                    assertTrue(message.contains(stale), message);
                }
                connection.rollback();
            }
        }
        assertRows(1);
    }

    @ParameterizedTest
    @EnumSource
    void lossOfAnyLockOfALockAllRollsBack(Dialect dialect) throws Exception {
        open(dialect, "several_loss");
        Grants grants = client.lockAll(List.of("fence/any/a", "fence/any/b"));
        assertThrows(LockLostException.class, () -> fence.transaction(source, grants, connection -> {
            insert(connection);
            lose(grants.get("fence/any/b"));
            if (dialect != Dialect.SQLITE) { // its driver cannot abort
                fence.transaction(source, rival.lockAsync("fence/any/b").join(), next -> 0);
            }
            return 0;
        }));
        try (Connection connection = source.getConnection()) {
            connection.setAutoCommit(false);
            assertThrows(LockLostException.class, () -> fence.check(connection, grants));
        }
        assertRows(0);
    }

    @ParameterizedTest
    @EnumSource
    void callersTransactionIsJoinedAndNeverEnded(Dialect dialect) throws Exception {
        open(dialect, "joined");
        Grant grant = client.lock("fence/joined");
        try (Connection connection = source.getConnection()) {
            connection.setAutoCommit(false);
            insert(connection);
            assertThrows(IllegalStateException.class, () -> fence.transaction(lend(connection), grant, this::insert));
            fence.check(connection, grant);
            assertEquals("1", query(connection, "SELECT COUNT(*) FROM " + table));
            connection.rollback();
        }
        assertRows(0);
    }

    @ParameterizedTest
    @EnumSource
    void lossRollsBackAndUnblocksTheNextHolder(Dialect dialect) throws Exception {
        open(dialect, "loss");
        Grant grant = client.lock("fence/loss");
        assertThrows(LockLostException.class, () -> fence.transaction(source, grant, connection -> {
            insert(connection);
            lose(grant);
            if (dialect != Dialect.SQLITE) { // its driver cannot abort
                fence.transaction(source, rival.lockAsync(grant.name()).join(), next -> 0);
            }
            return 0;
        }));
        assertRows(0);
    }

    @ParameterizedTest
    @EnumSource(names = {"POSTGRES", "MYSQL"})
    void timeoutsFollowTheLeaseAndAreRestored(Dialect dialect) throws Exception {
        open(dialect, "timeouts");
        String statementTimeout = CONNECTOR_J
                ? "@@max_execution_time / 1000"
                : "@@max_statement_time, @@idle_transaction_timeout";
        String read = dialect == Dialect.MYSQL
                ? "SELECT CONCAT_WS(' ', @@wait_timeout, @@net_write_timeout, " + statementTimeout + ")"
                : "SELECT string_agg((setting::int / 1000.0)::text, ' ') FROM pg_settings "
                        + "WHERE name IN ('idle_in_transaction_session_timeout', 'statement_timeout')";
        try (Connection connection = source.getConnection()) {
            if (dialect == Dialect.MYSQL && !CONNECTOR_J) { // as the guide advises for joined checks
                try (Statement statement = connection.createStatement()) {
                    statement.execute("SET idle_transaction_timeout = 600");
                }
            }
            DataSource pool = lend(connection);
            String before = query(connection, read);
            String inside = fence.transaction(pool, client.lock("fence/timeouts"), c -> query(c, read));
            for (String seconds : inside.split(" ")) {
                assertTrue(Double.parseDouble(seconds) > 0 && Double.parseDouble(seconds) < 60, inside);
            }
            assertEquals(before, query(connection, read));
            assertTrue(connection.getAutoCommit());

            connection.setAutoCommit(false); // as in a test of Spring, whose transaction outlives the lock
            fence.check(connection, client.lock("fence/timeouts/joined"));
            assertEquals(before, query(connection, read));
        }
    }

    /** Returns a result that the driver reads row by row. */
    private static ResultSet stream(Connection connection, String sql) throws SQLException {
        Statement statement = connection.createStatement();
        statement.closeOnCompletion();
        statement.setFetchSize(CONNECTOR_J ? Integer.MIN_VALUE : 1);
        ResultSet rows = statement.executeQuery(sql);
        rows.next();
        return rows;
    }

    private static HikariDataSource mysqlPool() {
        HikariDataSource pool = new HikariDataSource();
        pool.setJdbcUrl(System.getenv("TEST_JDBC_MYSQL"));
        return pool;
    }

    @Test
    void streamedResultKeepsTheTimeoutOfTheLease() throws Exception {
        open(Dialect.MYSQL, "streamed");
        Fence.Work<Integer> streamedTimeout = connection -> {
            try (ResultSet row = stream(connection, "SELECT @@net_write_timeout")) {
                return row.getInt(1);
            }
        };
        try (HikariDataSource pool = mysqlPool(); Connection pooled = pool.getConnection()) {
            int before = streamedTimeout.run(pooled);
            fence.transaction(lend(pooled), client.lock("fence/streamed"), connection -> {
                int limit = Integer.parseInt(query(connection, "SELECT @@net_write_timeout"));
                assertEquals(limit, streamedTimeout.run(connection));
                assertEquals(limit, Integer.parseInt(query(connection, "SELECT @@net_write_timeout")));
                return null;
            });
            assertEquals(before, streamedTimeout.run(pooled));
        }
    }

    /** The holder's grant stays valid, so only the server can end its transaction. */
    @Test
    void holderThatStallsInAStreamDoesNotBlockTheNext() throws Exception {
        open(Dialect.MYSQL, "stalled");
        AtomicBoolean overtaken = new AtomicBoolean();
        // The short TTL shortens the wait, but a busy machine can lose the lock.
        try (MortiseClient holder = builder("holder").ttl(Duration.ofSeconds(2)).build();
                HikariDataSource pool = mysqlPool();
                Connection next = source.getConnection()) {
            next.setAutoCommit(false);
            for (int attempt = 0; attempt < 10 && !overtaken.get(); attempt++) {
                Grant grant = holder.lock("fence/stalled/" + attempt);
                assertThrows(Exception.class, () -> fence.transaction(pool, grant, connection -> {
                    insert(connection);
                    assertTrue(Integer.parseInt(query(connection, "SELECT @@net_read_timeout")) <= 2);
                    stream(connection, THOUSAND + "SELECT repeat('x', 100000) FROM s");
                    assertTimeoutPreemptively(Duration.ofSeconds(20),
                            () -> fence.check(next, grant.name(), grant.token() + 1));
                    next.commit();
                    overtaken.set(true);
                    return null;
                }));
            }
        }
        assertTrue(overtaken.get());
        assertRows(0);
    }

    /** With this option, MariaDB's driver repeats a transaction on a new connection, and ignores the results. */
    @Test
    void replayedCheckRejectsAStaleHolder() throws Exception {
        open(Dialect.MYSQL, "replayed");
        String server = System.getenv("TEST_JDBC_MYSQL");
        String tls = server.startsWith("jdbc:mysql:") ? "&sslMode=trust" : ""; // MySQL's certificate is self-signed
        String url = server.replaceFirst(":\\w+:", ":mariadb:sequential:") + tls;
        Grant grant = client.lock("fence/replayed");
        try (Connection paused = DriverManager.getConnection(url + "&transactionReplay=true");
                Connection next = source.getConnection()) {
            paused.setAutoCommit(false);
            next.setAutoCommit(false);
            fence.check(paused, grant);
            update(next, "KILL " + query(paused, "SELECT CONNECTION_ID()")); // as a timeout would
            fence.check(next, grant.name(), grant.token() + 1);
            next.commit();
            assertThrows(SQLException.class, () -> {
                insert(paused);
                paused.commit();
            });
            assertEquals(grant.token() + 1, Long.parseLong(query(next, "SELECT token FROM fence_replayed")));
        }
        assertRows(0);
    }

    @ParameterizedTest
    @EnumSource
    void workDoesNotDependOnTheTableSize(Dialect dialect) throws Exception {
        open(dialect, "size");
        Grant grant = client.lock("fence/size");
        int large = Integer.parseInt(System.getenv("TEST_FENCE_ROWS"));
        // PostgreSQL would leave part of an aggregate to parallel workers, which have their own counters.
        Fence.Work<Long> scan = c -> Long.valueOf(query(c, "SELECT token FROM fence_size LIMIT 1 OFFSET " + large));
        List<Long> costs = new ArrayList<>();
        for (int size : new int[] {1000, large}) {
            try (Connection connection = source.getConnection()) {
                update(connection, "DROP TABLE fence_size");
                update(connection, fence.ddl());
                update(connection, "INSERT INTO fence_size " + THOUSAND + "SELECT "
                        + (dialect == Dialect.MYSQL ? "concat('a', 1000 * a.i + b.i), 1" : "'a' || (1000 * a.i + b.i)")
                        + ", 1 FROM s a, s b WHERE a.i <= " + size / 1000);
                // The first transaction inserts the row, and the second finds it.
                costs.add(cost(dialect, grant, c -> 0L) + cost(dialect, grant, c -> 0L));
                long[] micros = new long[41];
                for (int i = 0; i < micros.length; i++) {
                    long start = System.nanoTime();
                    fence.transaction(lend(connection), grant, this::insert);
                    micros[i] = (System.nanoTime() - start) / 1000;
                }
                Arrays.sort(micros);
                System.out.println("figure: " + dialect + ": " + micros[20] + " us with " + size + " rows");
            }
        }
        // MySQL also counts the reads of its data dictionary.
        assertTrue(costs.get(1) <= costs.get(0) + 100, costs::toString);
        assertTrue(cost(dialect, grant, scan) >= large, "the count must notice a scan");
    }

    /**
     * Runs a fenced transaction with a joined check and the work on a new connection. It returns the server's count of
     * the rows and index entries that were read, or the number of SQLite's instructions.
     */
    private long cost(Dialect dialect, Grant grant, Fence.Work<Long> work) throws SQLException {
        AtomicLong sum = new AtomicLong();
        return fence.transaction(proxy(DataSource.class, (proxy, method, args) -> {
            Connection connection = source.getConnection();
            if (dialect == Dialect.SQLITE) {
                ProgressHandler.setHandler(connection, 1, new ProgressHandler() {
                    @Override
                    protected int progress() {
                        sum.incrementAndGet();
                        return 0;
                    }
                });
            }
            return connection;
        }), grant, connection -> {
            fence.check(connection, grant);
            work.run(connection);
            if (dialect != Dialect.SQLITE) {
                ResultSet rows = connection.createStatement().executeQuery(dialect == Dialect.MYSQL
                        ? "SHOW SESSION STATUS LIKE 'Handler_read%'"
                        : "SELECT 0, pg_stat_get_xact_tuples_returned(oid) FROM pg_class WHERE relname ~ 'fence_size'");
                while (rows.next()) {
                    sum.addAndGet(rows.getLong(2));
                }
            }
            return sum.get();
        });
    }

    @Test
    void pausedJoinedHolderDoesNotBlockTheNext() throws Exception {
        open(Dialect.POSTGRES, "paused");
        try (Connection paused = source.getConnection(); Connection next = source.getConnection()) {
            paused.setAutoCommit(false);
            next.setAutoCommit(false);
            try (Grant grant = client.lock("fence/paused")) {
                fence.check(paused, grant);
                insert(paused);
            }
            // The short TTL shortens the wait, but a busy machine can lose the lock.
            try (MortiseClient successor = builder("successor").ttl(Duration.ofSeconds(2)).build()) {
                eventually(() -> {
                    try (Grant grant = successor.lock("fence/paused")) {
                        fence.check(next, grant);
                        return true;
                    } catch (LockLostException e) {
                        return false;
                    }
                });
            }
            next.commit();
            assertThrows(SQLException.class, paused::commit);
        }
        assertRows(0);
    }

    @ParameterizedTest
    @CsvSource({
        "POSTGRES, READ UNCOMMITTED,",
        "POSTGRES, READ COMMITTED,",
        "POSTGRES, REPEATABLE READ, could not serialize",
        "POSTGRES, SERIALIZABLE, could not serialize",
        "MYSQL, READ UNCOMMITTED,",
        "MYSQL, READ COMMITTED,",
        "MYSQL, REPEATABLE READ, StaleSnapshotException",
        "MYSQL, SERIALIZABLE,",
    })
    void staleSnapshotIsRejected(Dialect dialect, String level, String rejection) throws Exception {
        open(dialect, "snapshot_" + level.replace(' ', '_'));
        Grant grant = client.lock("fence/snapshot");
        try (Connection connection = source.getConnection()) {
            connection.setAutoCommit(false);
            for (int i = 0; i < 2; i++) { // first the row is new, and then its token is unchanged
                update(connection, "SET TRANSACTION ISOLATION LEVEL " + level);
                query(connection, "SELECT COUNT(*) FROM " + table);
                fence.transaction(source, grant, other -> 0);
                if (rejection != null) {
                    assertFails(rejection, () -> fence.check(connection, grant));
                    connection.rollback();
                }
                fence.check(connection, grant);
                fence.check(connection, grant);
                connection.commit();
            }
        }
    }

    @ParameterizedTest
    @EnumSource
    void transactionThatEndsEarlyFails(Dialect dialect) throws Exception {
        open(dialect, "early");
        Grant grant = client.lock("fence/early");
        assertFails("ended early", () -> fence.transaction(source, grant, connection -> {
            connection.rollback();
            return insert(connection);
        }));
        assertRows(0);
    }

    @Test
    void abortedTransactionIsNotReportedAsCommitted() throws Exception {
        open(Dialect.POSTGRES, "aborted");
        Grant grant = client.lock("fence/aborted");
        assertFails("aborted", () -> fence.transaction(source, grant,
                connection -> assertThrows(SQLException.class, () -> query(connection, "SELECT 1 / 0"))));
    }

    @Test
    void grantThatEndsDuringTheCheckIsRejected() throws Exception {
        open(Dialect.POSTGRES, "ending");
        Grant grant = client.lock("fence/ending");
        try (Connection connection = source.getConnection()) {
            connection.setAutoCommit(false);
            Connection slow = proxy(Connection.class, (proxy, method, args) -> {
                if (method.getName().equals("prepareStatement")) {
                    lose(grant);
                }
                return method.invoke(connection, args);
            });
            assertThrows(LockLostException.class, () -> fence.check(slow, grant));
        }
    }

    @Test
    void lossReplacesTheFailureThatItExplains() throws Exception {
        open(Dialect.POSTGRES, "explained");
        Grant joined = client.lock("fence/explained/joined");
        try (Connection connection = source.getConnection()) {
            connection.setAutoCommit(false);
            Connection failing = proxy(Connection.class, (proxy, method, args) -> {
                if (method.getName().equals("prepareStatement")) {
                    lose(joined);
                    throw new SQLException("terminated");
                }
                return method.invoke(connection, args);
            });
            assertThrows(LockLostException.class, () -> fence.check(failing, joined));
        }
        Grant own = client.lock("fence/explained/own");
        assertThrows(LockLostException.class, () -> fence.transaction(source, own, connection -> {
            lose(own);
            throw new IllegalStateException("a framework has wrapped the SQLException");
        }));
    }

    @Test
    void tableMustUseInnoDb() throws Exception {
        open(Dialect.MYSQL, "myisam");
        Grant grant = client.lock("fence/myisam");
        try (Connection connection = source.getConnection()) {
            update(connection, "ALTER TABLE fence_myisam MODIFY resource VARBINARY(255), ENGINE = MyISAM");
        }
        assertFails("InnoDB", () -> fence.transaction(source, grant, this::insert));
        Fence qualified = new Fence(Dialect.MYSQL, "test.fence_myisam");
        assertFails("InnoDB", () -> qualified.transaction(source, grant, this::insert));
    }

    private static void assertFails(String text, Executable call) {
        String failure = assertThrows(Exception.class, call).toString();
        assertTrue(failure.contains(text), failure);
    }

    /** Returns a source of one connection, which stays open. */
    private static DataSource lend(Connection connection) {
        Connection borrowed = proxy(Connection.class, (proxy, method, args) ->
                method.getName().equals("close") ? null : method.invoke(connection, args));
        return proxy(DataSource.class, (proxy, method, args) -> borrowed);
    }

    private static <T> T proxy(Class<T> type, InvocationHandler handler) {
        return type.cast(Proxy.newProxyInstance(FenceTest.class.getClassLoader(), new Class<?>[] {type}, handler));
    }
}
