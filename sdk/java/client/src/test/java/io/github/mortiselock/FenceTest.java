package io.github.mortiselock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.Fence.Dialect;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.EnumSource;

class FenceTest extends ServerTest {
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
        String read = dialect == Dialect.MYSQL
                ? "SELECT CONCAT(@@wait_timeout, ' ', @@max_statement_time)"
                : "SELECT string_agg((setting::int / 1000.0)::text, ' ') FROM pg_settings "
                        + "WHERE name IN ('idle_in_transaction_session_timeout', 'statement_timeout')";
        try (Connection connection = source.getConnection()) {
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
