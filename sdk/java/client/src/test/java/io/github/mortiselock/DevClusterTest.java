package io.github.mortiselock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.GrantStatesTest.State;
import io.github.mortiselock.testing.DevCluster;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** Tests a client as an application would. */
@Timeout(300)
@EnabledIfEnvironmentVariable(named = "MORTISE_BIN", matches = ".+")
class DevClusterTest {
    private static final Duration MINUTE = Duration.ofMinutes(1);
    private static final Duration MAX_SUSPEND = Duration.ofMinutes(10);
    private static DevCluster cluster;

    @BeforeAll
    static void start() throws Exception {
        cluster = DevCluster.start();
    }

    @AfterAll
    static void stop() {
        cluster.close();
    }

    private static ClientBuilder builder() {
        return cluster.builder().ttl(Duration.ofSeconds(6)).requestTimeout(MINUTE);
    }

    private static LossReason loss(Grant grant) throws InterruptedException {
        assertTrue(grant.awaitEnd(MINUTE));
        return assertThrows(LockLostException.class, grant::check).lossReason();
    }

    @Test
    void forcedReleaseLosesTheLock() throws Exception {
        try (MortiseClient client = builder().build()) {
            Grant grant = client.lock("forced");
            cluster.forceRelease("forced");
            assertEquals(LossReason.FORCED, loss(grant));
            assertThrows(IOException.class, () -> cluster.forceRelease("forced"));
        }
    }

    @Test
    void forcedReleaseEndsAMinimumHold() throws Exception {
        try (MortiseClient client = builder().ttl(MINUTE).build()) {
            client.lock("reserved", LockOptions.exclusive().withMinHold(Duration.ofHours(1))).release();
            cluster.forceRelease("reserved");
            assertTrue(client.tryLock("reserved").isPresent());
        }
    }

    @Test
    void outageStopsPausesOrSparesAGrantAsItAsked() throws Exception {
        try (MortiseClient client = builder().maxSuspend(MAX_SUSPEND).build()) {
            Grant stopping = client.lock("stop", LockOptions.exclusive().withMaxSuspend(Duration.ZERO));
            Grant pausing = client.lock("pause");
            Grant fenced = client.lock("fenced", LockOptions.exclusive().withContinueFenced());
            Grant abandoned = client.lock("abandoned");
            Grant finishing = client.lock("finishing", LockOptions.exclusive().withContinueFenced());
            Grants all = client.lockAll(List.of("all"));
            Semaphore hooks = new Semaphore(0);
            fenced.onSuspend(hooks::release);
            fenced.onResume(hooks::release);
            cluster.pause();
            try {
                assertEquals(LossReason.DEADLINE, loss(stopping));
                assertEquals(LossReason.SUSPENDED, loss(pausing));
                hooks.acquire();
                assertTrue(fenced.isSuspended() && fenced.isValid());
                assertFalse(fenced.awaitResume(Duration.ZERO));
                ServerTest.eventually(() -> abandoned.isSuspended() && finishing.isSuspended() && !all.isValid());
                new State(stopping, LossReason.DEADLINE, false, LossReason.DEADLINE, LossReason.DEADLINE).verify();
                new State(abandoned, LossReason.SUSPENDED, true, false, LossReason.DEADLINE).verify();
                new State(finishing, null, true, false, false).verify();
            } finally {
                cluster.resume();
            }
            assertTrue(pausing.awaitResume(MINUTE));
            hooks.acquire();
            assertThrows(LockLostException.class, () -> stopping.awaitResume(MINUTE));
            assertEquals(pausing.token(), client.describe("pause").holders().get(0).token());
            new State(pausing, null, false, true, true).verify();
            assertTrue(all.get("all").awaitResume(MINUTE) && !all.isValid());
        }
    }

    @Test
    void suspendedLeaderLeadsAgainUnlessItResigns() throws Exception {
        try (MortiseClient client = builder().maxSuspend(MAX_SUSPEND).build()) {
            BlockingQueue<Grant> kept = new LinkedBlockingQueue<>();
            BlockingQueue<Grant> resigned = new LinkedBlockingQueue<>();
            Semaphore stopped = new Semaphore(0);
            Election keeping = client.campaign("leader/keep", leader(kept, stopped));
            Election resigning = client.campaign("leader/resign", leader(resigned, stopped));
            Grant keptTerm = kept.take();
            Grant resignedTerm = resigned.take();
            cluster.pause();
            try {
                stopped.acquire(2);
                assertFalse(keeping.isLeader());
                resigning.resign();
                assertThrows(LockLostException.class, () -> resignedTerm.awaitResume(MINUTE));
            } finally {
                cluster.resume();
            }
            assertSame(keptTerm, kept.take());
            assertTrue(resigned.take().token() > resignedTerm.token());
        }
    }

    private static Election.Leader leader(BlockingQueue<Grant> terms, Semaphore stopped) {
        return term -> {
            terms.add(term);
            try {
                Thread.sleep(Long.MAX_VALUE);
            } finally {
                stopped.release();
            }
        };
    }
}
