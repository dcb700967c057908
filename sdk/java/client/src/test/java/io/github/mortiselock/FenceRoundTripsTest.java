package io.github.mortiselock;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.List;
import java.util.concurrent.Callable;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;

/**
 * The round trips to PostgreSQL of a transaction with one write, whose rows are free, as a proxy counts them. The
 * driver sends BEGIN with the next statement.
 */
class FenceRoundTripsTest extends ServerTest {
    private final Fence fence = new Fence(Fence.Dialect.POSTGRES, "fence_trips");

    private Connection open() throws SQLException {
        Connection connection = DriverManager.getConnection(System.getenv("TEST_JDBC_COUNTED"));
        try (Statement statement = connection.createStatement()) {
            statement.execute(fence.ddl());
            statement.execute("CREATE TABLE IF NOT EXISTS trips (n INTEGER)");
        }
        return connection;
    }

    private static int write(Connection connection) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            return statement.executeUpdate("INSERT INTO trips VALUES (1)");
        }
    }

    private static int count() throws IOException {
        try (InputStream body = URI.create(System.getenv("TEST_ROUND_TRIPS")).toURL().openStream()) {
            return Integer.parseInt(new String(body.readAllBytes(), StandardCharsets.UTF_8));
        }
    }

    private static int roundTrips(Callable<?> transaction) throws Exception {
        int before = count();
        transaction.call();
        return count() - before;
    }

    private static <T> T proxy(Class<T> type, InvocationHandler handler) {
        return type.cast(Proxy.newProxyInstance(ServerTest.class.getClassLoader(), new Class<?>[] {type}, handler));
    }

    @Test
    void ownTransaction() throws Exception {
        Grant grant = client.lock("fence/trips");
        Grants grants = client.lockAll(List.of("fence/trips/a", "fence/trips/b", "fence/trips/c"));
        try (Connection connection = open()) {
            // A pool would validate a connection that has been idle for some time.
            Connection borrowed = proxy(Connection.class, (_, method, args) ->
                    method.getName().equals("close") ? null : method.invoke(connection, args));
            DataSource source = proxy(DataSource.class, (_, _, _) -> borrowed);
            int one = roundTrips(() -> fence.transaction(source, grant, FenceRoundTripsTest::write));
            int three = roundTrips(() -> fence.transaction(source, grants, FenceRoundTripsTest::write));
            assertEquals(List.of(4, 6), List.of(one, three));
        }
    }

    /** Spring and Hibernate pass the connection of their transaction to the same check. */
    @Test
    void joinedTransaction() throws Exception {
        Grant grant = client.lock("fence/trips/joined");
        try (Connection connection = open()) {
            connection.setAutoCommit(false);
            assertEquals(4, roundTrips(() -> {
                fence.check(connection, grant);
                write(connection);
                connection.commit();
                return null;
            }));
        }
    }
}
