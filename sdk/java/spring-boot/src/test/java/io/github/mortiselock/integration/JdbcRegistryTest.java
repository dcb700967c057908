package io.github.mortiselock.integration;

import io.github.mortiselock.boot.Servers;
import java.time.Duration;
import java.util.concurrent.locks.Lock;
import javax.sql.DataSource;
import org.junit.jupiter.api.BeforeEach;
import org.springframework.core.io.ClassPathResource;
import org.springframework.integration.jdbc.lock.DefaultLockRepository;
import org.springframework.integration.jdbc.lock.JdbcLockRegistry;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;

/** The control. */
class JdbcRegistryTest extends RegistryContract {
    private String url;

    @BeforeEach
    void createTables() {
        url = servers.createSchema();
        var schema = new ClassPathResource("org/springframework/integration/jdbc/schema-postgresql.sql");
        new ResourceDatabasePopulator(schema).execute(Servers.dataSource(url));
    }

    @Override
    String url() {
        return url;
    }

    @Override
    JdbcLockRegistry instance(String url, Duration timeToLive) {
        DataSource source = Servers.dataSource(url);
        DefaultLockRepository repository = new DefaultLockRepository(source);
        repository.setTransactionManager(new DataSourceTransactionManager(source));
        repository.afterPropertiesSet();
        repository.afterSingletonsInstantiated();
        return new JdbcLockRegistry(repository, timeToLive);
    }

    @Override
    void expire(Lock lock) {
        new JdbcTemplate(Servers.dataSource(url)).update("DELETE FROM int_lock");
    }
}
