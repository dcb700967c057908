package io.github.mortiselock.boot;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.github.mortiselock.Fence;
import io.github.mortiselock.Grant;
import io.github.mortiselock.Grants;
import io.github.mortiselock.HibernateFence;
import io.github.mortiselock.StaleSnapshotException;
import io.github.mortiselock.StaleTokenException;
import jakarta.persistence.Cacheable;
import jakarta.persistence.CascadeType;
import jakarta.persistence.Embeddable;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.FetchType;
import jakarta.persistence.Id;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import jakarta.persistence.Version;
import java.sql.Connection;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import org.apache.ibatis.annotations.Select;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.mybatis.spring.SqlSessionFactoryBean;
import org.mybatis.spring.SqlSessionTemplate;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.mock.web.MockHttpServletRequest;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.support.OpenEntityManagerInViewInterceptor;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.context.request.ServletWebRequest;

/** What an ORM has cached before a check must not lose the update of the previous holder. */
class OrmTest {
    @RegisterExtension
    final Servers servers = new Servers();

    private final Fence fence = new Fence(Fence.Dialect.POSTGRES);
    private DataSource source;
    private JdbcTemplate jdbc;
    private JdbcTemplate previousHolder;
    private EntityManagerFactory factory;
    private EntityManager entities;
    private TransactionTemplate transactions;
    private Grant grant;

    @Entity(name = "wallet")
    @Cacheable
    static class Wallet {
        @Id
        int id;
        int balance;
        Owner owner = new Owner();
        Instant opened;
        @OneToMany(mappedBy = "wallet", cascade = CascadeType.ALL, orphanRemoval = true)
        List<Card> cards = new ArrayList<>();
    }

    @Embeddable
    static class Owner {
        String name = "Ada";
    }

    @Entity(name = "card")
    static class Card {
        @Id
        int id;
        int uses;
        @Version
        int version;
        @ManyToOne(fetch = FetchType.LAZY)
        Wallet wallet;
    }

    interface Wallets {
        @Select("SELECT balance FROM wallet")
        int balance();
    }

    @BeforeEach
    void start() throws Exception {
        String url = servers.createSchema();
        source = Servers.dataSource(url);
        jdbc = new JdbcTemplate(source);
        previousHolder = new JdbcTemplate(Servers.dataSource(url)); // does not join the thread's transaction
        jdbc.execute(fence.ddl());
        jdbc.execute("""
                CREATE TABLE wallet (id INT PRIMARY KEY, balance INT, name TEXT, opened TIMESTAMPTZ);
                CREATE TABLE card (id INT PRIMARY KEY, uses INT, wallet_id INT, version INT DEFAULT 0);
                INSERT INTO wallet VALUES (1, 0, 'Ada', now());
                INSERT INTO card VALUES (1, 0, 1), (2, 0, 1)""");
        // Hibernate would otherwise use the cache provider that is on this class path for one test.
        startJpa(Map.of("hibernate.cache.use_second_level_cache", "false"));
        grant = servers.client().lock(servers.prefix + "wallet");
    }

    private void startJpa(Map<String, String> properties) {
        stop();
        LocalContainerEntityManagerFactoryBean bean = new LocalContainerEntityManagerFactoryBean();
        bean.setDataSource(source);
        bean.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
        bean.setManagedTypes(PersistenceManagedTypes.of(Wallet.class.getName(), Card.class.getName()));
        bean.setJpaPropertyMap(properties);
        bean.afterPropertiesSet();
        factory = bean.getObject();
        entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
        transactions = new TransactionTemplate(new JpaTransactionManager(factory));
    }

    @AfterEach
    void stop() {
        if (factory != null) {
            factory.close();
        }
    }

    private void inTransaction(Runnable work) {
        transactions.executeWithoutResult(status -> work.run());
    }

    /** Runs a web request with the interceptor that Spring Boot installs by default. */
    private void inRequest(Runnable work) {
        OpenEntityManagerInViewInterceptor interceptor = new OpenEntityManagerInViewInterceptor();
        interceptor.setEntityManagerFactory(factory);
        ServletWebRequest request = new ServletWebRequest(new MockHttpServletRequest());
        interceptor.preHandle(request);
        try {
            work.run();
        } finally {
            interceptor.afterCompletion(request, null);
        }
    }

    private void check() {
        jdbc.execute((Connection connection) -> {
            fence.check(connection, grant);
            return null;
        });
    }

    private Wallet wallet() {
        return entities.find(Wallet.class, 1);
    }

    private void previousHolderDeposits() {
        previousHolder.update("UPDATE wallet SET balance = balance + 100");
    }

    private void assertValue(int expected, String query) {
        assertEquals(expected, jdbc.queryForObject(query, Integer.class));
    }

    private void assertBalance(int expected) {
        assertValue(expected, "SELECT balance FROM wallet WHERE id = 1");
    }

    @Test
    void entityOfTheRequestIsCurrentAfterTheCheck() {
        inRequest(() -> {
            wallet();
            previousHolderDeposits();
            inTransaction(() -> {
                check();
                wallet().balance += 100;
            });
        });
        assertBalance(200);
    }

    @Test
    void referenceFromBeforeTheCheckIsCurrentAndManaged() {
        inTransaction(() -> {
            Wallet wallet = wallet();
            previousHolderDeposits();
            check();
            wallet.balance += 100;
        });
        assertBalance(200);
    }

    @Test
    void checkOfABareTokenRefreshesToo() {
        inTransaction(() -> {
            Wallet wallet = wallet();
            previousHolderDeposits();
            jdbc.execute((Connection connection) -> {
                fence.check(connection, grant.name(), grant.token());
                return null;
            });
            wallet.balance += 100;
        });
        assertBalance(200);
    }

    @Test
    void entityManagerWithoutSpringIsRefreshed() {
        try (EntityManager own = factory.createEntityManager()) {
            Wallet wallet = own.find(Wallet.class, 1);
            previousHolderDeposits();
            assertThrows(IllegalStateException.class, () -> HibernateFence.check(fence, own, grant));
            own.getTransaction().begin();
            HibernateFence.check(fence, own, grant);
            wallet.balance += 100;
            own.getTransaction().commit();

            previousHolder.update("UPDATE mortise_fence SET token = token + 1");
            own.getTransaction().begin();
            assertThrows(StaleTokenException.class, () -> HibernateFence.check(fence, own, grant));
            own.getTransaction().rollback();
        }
        assertBalance(200);
    }

    @Test
    void checkOfALockAllRefreshesEntities() throws InterruptedException {
        try (Grants grants = servers.client().lockAll(List.of(servers.prefix + "a", servers.prefix + "b"));
                EntityManager own = factory.createEntityManager()) {
            Wallet wallet = own.find(Wallet.class, 1);
            previousHolderDeposits();
            own.getTransaction().begin();
            HibernateFence.check(fence, own, grants);
            wallet.balance += 100;
            own.getTransaction().commit();
        }
        assertBalance(200);
    }

    @Test
    void pendingChangesAreKept() {
        inTransaction(() -> {
            Card card = entities.find(Card.class, 1);
            card.uses++;
            entities.remove(entities.find(Card.class, 2));
            Wallet added = new Wallet();
            added.id = 2;
            added.opened = Instant.ofEpochSecond(1, 1); // the database rounds it
            entities.persist(added);
            check();
            Wallet other = new Wallet();
            other.id = 3;
            other.opened = added.opened.plusNanos(1);
            entities.persist(other);
            entities.flush();
            other.balance = 7;
            check();
            card.uses++;
        });
        inTransaction(() -> {
            wallet().balance += 100;
            check();
            entities.flush();
            entities.clear();
            wallet().balance += 100;
        });
        assertBalance(200);
        assertValue(2, "SELECT uses FROM card");
        assertValue(207, "SELECT sum(balance) FROM wallet HAVING count(*) = 3");
    }

    @Test
    void flushOfTheCheckRollsBackWithTheTransaction() {
        transactions.executeWithoutResult(status -> {
            wallet().balance += 100;
            check();
            assertBalance(100);
            status.setRollbackOnly();
        });
        assertBalance(0);
        assertValue(0, "SELECT count(*) FROM mortise_fence");
    }

    /** Hibernate writes all columns, so even a change of the name would undo the deposit. */
    @Test
    void pendingChangeOfAnOutdatedEntityIsRejected() {
        inRequest(() -> {
            wallet().owner.name = "Grace";
            previousHolderDeposits();
            assertThrows(StaleSnapshotException.class, () -> inTransaction(this::check));
            inTransaction(() -> {
                check();
                wallet().owner.name = "Grace";
            });
        });
        assertValue(100, "SELECT balance FROM wallet WHERE name = 'Grace'");
    }

    @Test
    void pendingChangeOfADeletedEntityIsRejected() {
        assertThrows(StaleSnapshotException.class, () -> inTransaction(() -> {
            entities.find(Card.class, 1).uses++;
            previousHolder.update("DELETE FROM card");
            check();
        }));
    }

    /** A card that was detached with its former wallet would ignore later changes. */
    @Test
    void entityThatOutlivesItsOwnerIsRejected() {
        assertThrows(StaleSnapshotException.class, () -> inTransaction(() -> {
            assertEquals(2, wallet().cards.size());
            previousHolder.update("UPDATE card SET wallet_id = NULL; DELETE FROM wallet");
            check();
        }));
    }

    @Test
    void collectionsAndDeletedRowsAreCurrent() {
        inTransaction(() -> {
            Wallet wallet = wallet();
            assertEquals(2, wallet.cards.size());
            previousHolder.update("DELETE FROM card WHERE id = 1; INSERT INTO card VALUES (3, 0, 1)");
            previousHolder.update("UPDATE card SET uses = 1");
            check();
            assertNull(entities.find(Card.class, 1));
            wallet.cards.forEach(card -> card.uses += card.id);
        });
        assertValue(7, "SELECT sum(uses) FROM card");
    }

    @Test
    void secondLevelCacheIsBypassed() {
        startJpa(Map.of("hibernate.javax.cache.missing_cache_strategy", "create"));
        inTransaction(this::wallet);
        previousHolderDeposits();
        inTransaction(() -> assertEquals(0, wallet().balance));
        inTransaction(() -> {
            check();
            wallet().balance += 100;
        });
        assertBalance(200);
    }

    @Test
    void localCacheOfMyBatisIsCleared() throws Exception {
        SqlSessionFactoryBean bean = new SqlSessionFactoryBean();
        bean.setDataSource(source);
        bean.getObject().getConfiguration().addMapper(Wallets.class);
        Wallets wallets = new SqlSessionTemplate(bean.getObject()).getMapper(Wallets.class);
        inTransaction(() -> {
            wallets.balance();
            previousHolderDeposits();
            check();
            jdbc.update("UPDATE wallet SET balance = ?", wallets.balance() + 100);
        });
        assertBalance(200);
    }
}
