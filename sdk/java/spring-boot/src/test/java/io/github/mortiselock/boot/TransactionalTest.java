package io.github.mortiselock.boot;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.github.mortiselock.Fence;
import io.github.mortiselock.Grant;
import io.github.mortiselock.StaleTokenException;
import java.sql.Connection;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;

/** A fence in a transaction of Spring commits and rolls back with that transaction. */
class TransactionalTest {
    @RegisterExtension
    final Servers servers = new Servers();

    private final Fence fence = new Fence(Fence.Dialect.POSTGRES);
    private AnnotationConfigApplicationContext context;
    private JdbcTemplate jdbc;
    private Service service;
    private Grant grant;

    @EnableTransactionManagement
    static class Application {}

    static class Service {
        @Transactional
        public void run(Runnable work) {
            work.run();
        }
    }

    @BeforeEach
    void start() throws Exception {
        DataSource source = Servers.dataSource(servers.createSchema());
        jdbc = new JdbcTemplate(source);
        jdbc.execute(fence.ddl());
        jdbc.execute("CREATE TABLE payment (invoice TEXT)");
        context = new AnnotationConfigApplicationContext();
        context.register(Application.class, Service.class);
        context.registerBean(DataSourceTransactionManager.class, () -> new DataSourceTransactionManager(source));
        context.refresh();
        service = context.getBean(Service.class);
        grant = servers.client().lock(servers.prefix + "invoice");
    }

    @AfterEach
    void stop() {
        if (context != null) {
            context.close();
        }
    }

    private void pay() {
        jdbc.update("INSERT INTO payment VALUES ('INV-7')");
        jdbc.execute((Connection connection) -> {
            fence.check(connection, grant);
            return null;
        });
    }

    private void assertRows(int payments, List<Long> tokens) {
        assertEquals(payments, jdbc.queryForObject("SELECT count(*) FROM payment", Integer.class));
        assertEquals(tokens, jdbc.queryForList("SELECT token FROM mortise_fence", Long.class));
    }

    @Test
    void staleTokenRollsBackEarlierWrites() {
        service.run(this::pay);
        assertRows(1, List.of(grant.token()));
        jdbc.update("UPDATE mortise_fence SET token = token + 1");
        assertThrows(StaleTokenException.class, () -> service.run(this::pay));
        assertRows(1, List.of(grant.token() + 1));
    }

    @Test
    void checkCommitsNothing() {
        assertThrows(ArithmeticException.class, () -> service.run(() -> {
            pay();
            throw new ArithmeticException();
        }));
        assertRows(0, List.of());
    }

    @Test
    void checkWithoutATransactionFails() {
        assertThrows(IllegalStateException.class, this::pay);
    }

    @Test
    void fencedTransactionDoesNotCommitTheOuterOne() {
        DataSource joining = new TransactionAwareDataSourceProxy(jdbc.getDataSource());
        assertThrows(IllegalStateException.class, () -> service.run(() -> {
            pay();
            jdbc.execute((Connection connection) -> fence.transaction(joining, grant, inner -> null));
        }));
        assertRows(0, List.of());
    }
}
