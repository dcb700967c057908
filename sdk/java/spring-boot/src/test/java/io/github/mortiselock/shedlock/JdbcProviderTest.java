package io.github.mortiselock.shedlock;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.github.mortiselock.boot.Servers;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.provider.jdbctemplate.JdbcTemplateLockProvider;
import org.junit.jupiter.api.BeforeEach;
import org.springframework.jdbc.core.JdbcTemplate;

/** The control. */
class JdbcProviderTest extends ProviderContract {
    private String url;
    private JdbcTemplate jdbc;
    private ExtensibleLockProvider provider;

    @BeforeEach
    void createTable() {
        url = servers.createSchema();
        jdbc = new JdbcTemplate(Servers.dataSource(url));
        jdbc.execute("CREATE TABLE shedlock "
                + "(name TEXT PRIMARY KEY, lock_until TIMESTAMP, locked_at TIMESTAMP, locked_by TEXT)");
        useEmptyStore();
    }

    @Override
    void useEmptyStore() {
        jdbc.execute("DELETE FROM shedlock");
        provider = instance(url);
    }

    @Override
    String url() {
        return url;
    }

    @Override
    ExtensibleLockProvider instance(String url) {
        return new JdbcTemplateLockProvider(Servers.dataSource(url));
    }

    @Override
    protected ExtensibleLockProvider getLockProvider() {
        return provider;
    }

    private int locked(String name) {
        String query = "SELECT count(*) FROM shedlock WHERE name = ? AND lock_until > localtimestamp";
        return jdbc.queryForObject(query, Integer.class, name);
    }

    @Override
    protected void assertLocked(String name) {
        assertEquals(1, locked(name));
    }

    @Override
    protected void assertUnlocked(String name) {
        assertEquals(0, locked(name));
    }
}
