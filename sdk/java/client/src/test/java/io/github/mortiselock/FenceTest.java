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
import javax.sql.DataSource;
import org.junit.jupiter.params.ParameterizedTest;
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
        }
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
