package io.github.mortiselock;

import java.sql.Connection;
import java.sql.SQLException;

/** Reaches MySQL's driver by reflection, because its licence keeps it off the client's compile path. */
final class ConnectorJ {
    private ConnectorJ() {}

    /**
     * Sets netTimeoutForStreamingResults and returns its previous value, or returns 0 for another driver. Unless that
     * property is 0, the driver overwrites net_write_timeout before and after each streamed result.
     */
    static int swapStreamingTimeout(Connection connection, int seconds) throws SQLException {
        Class<?> type = connectionType(connection);
        if (type == null) {
            return 0;
        }
        try {
            Object properties = type.getMethod("getPropertySet").invoke(connection.unwrap(type));
            Object property = properties.getClass().getMethod("getIntegerProperty", String.class)
                    .invoke(properties, "netTimeoutForStreamingResults");
            int previous = (Integer) property.getClass().getMethod("getValue").invoke(property);
            property.getClass().getMethod("setValue", Object.class).invoke(property, seconds);
            return previous;
        } catch (ReflectiveOperationException e) {
            throw new SQLException("cannot set netTimeoutForStreamingResults in this version of Connector/J", e);
        }
    }

    /** Returns the driver's interface if the connection wraps it. The class loader of a pool may not see the driver. */
    private static Class<?> connectionType(Connection connection) throws SQLException {
        ClassLoader application = Thread.currentThread().getContextClassLoader();
        for (ClassLoader loader : new ClassLoader[] {connection.getClass().getClassLoader(), application}) {
            Class<?> type = Frameworks.find("com.mysql.cj.jdbc.JdbcConnection", loader);
            if (type != null && connection.isWrapperFor(type)) {
                return type;
            }
        }
        return null;
    }
}
