package io.github.mortiselock;

import org.mybatis.spring.SqlSessionHolder;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The caches of ORMs in the thread's Spring transaction, which could return values from before a fence check. */
final class SpringCaches {
    private SpringCaches() {}

    static void refresh() {
        // A refresh runs the application's entity listeners, which may bind further resources.
        for (Object resource : TransactionSynchronizationManager.getResourceMap().values().toArray()) {
            if (Frameworks.SPRING_JPA && resource instanceof EntityManagerHolder holder) {
                HibernateEntities.refresh(holder.getEntityManager());
            } else if (Frameworks.SPRING_MYBATIS && resource instanceof SqlSessionHolder holder) {
                holder.getSqlSession().clearCache();
            }
        }
    }
}
