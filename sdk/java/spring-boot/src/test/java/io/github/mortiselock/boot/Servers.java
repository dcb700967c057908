package io.github.mortiselock.boot;

import io.github.mortiselock.ClientBuilder;
import io.github.mortiselock.Grant;
import io.github.mortiselock.LockLostException;
import io.github.mortiselock.MortiseClient;
import java.time.Duration;
import java.util.Queue;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentLinkedQueue;
import javax.sql.DataSource;
import org.junit.jupiter.api.Assumptions;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

/** One test's access to the servers of TestJava in ops/test/adapters. Its lock names and its schema are unique. */
public final class Servers implements BeforeEachCallback, AfterEachCallback {
    public static final String ENDPOINT = System.getenv("TEST_ENDPOINT");
    /** A TTL for clients that are meant to lose their locks. */
    public static final Duration SHORT = Duration.ofSeconds(3);

    private final String id = "t" + UUID.randomUUID().toString().replace("-", "");
    public final String prefix = id + "/";

    private final Queue<AutoCloseable> opened = new ConcurrentLinkedQueue<>();

    @Override
    public void beforeEach(ExtensionContext context) {
        Assumptions.assumeTrue(ENDPOINT != null, "needs ops/test/adapters");
    }

    @Override
    public void afterEach(ExtensionContext context) throws Exception {
        for (AutoCloseable resource : opened) {
            resource.close();
        }
    }

    /** Returns a client that loses no lock on a starved machine. */
    public MortiseClient client() {
        Duration minute = Duration.ofMinutes(1);
        return open(MortiseClient.builder().endpoints(ENDPOINT).ttl(minute).requestTimeout(minute));
    }

    /** Returns a client with the {@link #SHORT} TTL. */
    public MortiseClient victim(String endpoint) {
        return open(MortiseClient.builder().endpoints(endpoint).ttl(SHORT));
    }

    private MortiseClient open(ClientBuilder builder) {
        MortiseClient client = builder.build();
        opened.add(client::close);
        return client;
    }

    /** Creates the test's schema in PostgreSQL, and returns its URL. */
    public String createSchema() {
        String url = System.getenv("TEST_JDBC_POSTGRES");
        new JdbcTemplate(dataSource(url)).execute("CREATE SCHEMA " + id);
        return url + "&currentSchema=" + id;
    }

    public static DataSource dataSource(String url) {
        return new DriverManagerDataSource(url);
    }

    public static void eventually(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(20);
        }
    }

    public static void lose(Grant grant) throws InterruptedException {
        try {
            grant.resetMaxHold(Duration.ofNanos(1));
        } catch (LockLostException e) {
            return;
        }
        grant.awaitEnd(Duration.ofMinutes(1));
    }
}
