package example;

import io.github.mortiselock.integration.MortiseLockRegistry;
import io.github.mortiselock.shedlock.MortiseLockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.stereotype.Component;

/** The application of TestSpringBoot in ops/test/adapters. It defines no bean of Mortise. */
@SpringBootApplication
@EnableScheduling
@EnableSchedulerLock(defaultLockAtMostFor = "10s")
public class ScheduledApplication {
    public static void main(String[] args) {
        SpringApplication.run(ScheduledApplication.class, args).getBean(MortiseLockRegistry.class);
        System.out.println("ready");
    }

    /** Reads the period before the acquire, so that a late run is attributed to the period that caused it. */
    @Component
    static class Trigger {
        private final Job job;
        private final long periodMillis;

        Trigger(Job job, @Value("${job.seconds}") long seconds) {
            this.job = job;
            periodMillis = 1000 * seconds;
        }

        @Scheduled(cron = "*/${job.seconds} * * * * *")
        void fire() throws InterruptedException {
            job.run((System.currentTimeMillis() + 10) / periodMillis); // the scheduler can be a millisecond early
        }
    }

    @Component
    static class Job {
        @SchedulerLock(name = "job", lockAtLeastFor = "${job.at-least}")
        public void run(long period) throws InterruptedException {
            long token = MortiseLockProvider.currentGrant().token();
            System.out.println("run " + period + " " + System.currentTimeMillis() + " " + token);
            Thread.sleep(300); // the test kills an instance meanwhile
        }
    }
}
