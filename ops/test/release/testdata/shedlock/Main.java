package example;

import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.shedlock.MortiseLockProvider;
import java.time.Duration;
import java.time.Instant;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;

public class Main {
    public static void main(String[] args) throws Exception {
        try (var client = MortiseClient.builder().fromEnv().build()) {
            Runnable job = () -> System.out.println("token " + MortiseLockProvider.currentGrant().token());
            var lock = new LockConfiguration(Instant.now(), "report", Duration.ofMinutes(1), Duration.ZERO);
            new DefaultLockingTaskExecutor(new MortiseLockProvider(client)).executeWithLock(job, lock);
        }
    }
}
