package io.github.mortiselock;

import jakarta.persistence.EntityManager;
import java.sql.Connection;
import java.sql.SQLException;
import org.hibernate.Session;

/** The fence check for an application that uses Hibernate 7 without Spring's transactions. */
public final class HibernateFence {
    /** Hibernate's own interface could not be loaded before the test for Hibernate. */
    private interface Check {
        void run(Connection connection) throws SQLException;
    }

    private HibernateFence() {}

    /**
     * Calls {@link Fence#check(Connection, Grant)} in the entity manager's transaction, and refreshes its entities as
     * that method does in a transaction of Spring. Roll back on any exception.
     *
     * @throws StaleTokenException if a newer holder has written
     * @throws StaleSnapshotException if an entity has pending changes, and its row has changed since it was loaded
     * @throws IllegalStateException if the entity manager has no transaction
     */
    public static void check(Fence fence, EntityManager manager, Grant grant) {
        check(manager, connection -> fence.join(connection, grant));
    }

    /** Is like {@link #check(Fence, EntityManager, Grant)}, but calls {@link Fence#check(Connection, Grants)}. */
    public static void check(Fence fence, EntityManager manager, Grants grants) {
        check(manager, connection -> fence.joinAll(connection, grants));
    }

    private static void check(EntityManager manager, Check check) {
        if (!(Frameworks.HIBERNATE && manager.getDelegate() instanceof Session session
                && session.isJoinedToTransaction())) {
            throw new IllegalStateException("a fence needs an entity manager of Hibernate 7 in a transaction");
        }
        session.doWork(check::run);
        HibernateEntities.refresh(manager);
    }
}
