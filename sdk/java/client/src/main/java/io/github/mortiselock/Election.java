package io.github.mortiselock;

import io.github.mortiselock.http.Engine;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.ReentrantLock;

/**
 * A process's part in an election, which {@link MortiseClient#campaign} starts. It is thread-safe.
 *
 * <p>A daemon thread waits in FIFO order for the lock, runs the {@link Leader}, releases the lock and queues again. It
 * continues through outages, until it is closed or the service rejects the acquire permanently.
 */
public final class Election implements AutoCloseable {
    /** The work of a leader. */
    @FunctionalInterface
    public interface Leader {
        /**
         * Runs once per term, which lasts until it returns. The thread is interrupted if the lock is lost, and by
         * {@link #resign} and {@link #close}; the method must then stop its work and return. Exceptions are logged.
         *
         * @param term the hold of the lock, whose token exceeds that of every earlier term
         */
        void lead(Grant term) throws Exception;
    }

    private static final Duration STEP_DOWN_GRACE = Duration.ofSeconds(10);
    private static final long RETRY_MILLIS = 1000;

    private final MortiseClient client;
    private final String name;
    private final LockOptions options;
    private final Leader leader;
    private final Thread thread;
    private final CompletableFuture<Void> stopped = new CompletableFuture<>();
    private final ReentrantLock lock = new ReentrantLock(); // keeps an interrupt within its term
    private volatile Grant term;
    private volatile boolean closed;
    private boolean steppingDown;

    private Election(MortiseClient client, String name, LockOptions options, Leader leader) {
        this.client = client;
        this.name = Arguments.text("name", name);
        this.options = options;
        this.leader = Objects.requireNonNull(leader, "leader");
        thread = Engine.thread("mortise-election-" + name, this::run);
    }

    static Election start(MortiseClient client, String name, LockOptions options, Leader leader) {
        Arguments.require(options.mode() == Mode.EXCLUSIVE && options.tier() == Tier.STRICT,
                "an election's lock must be exclusive and strict", options.mode() + " and " + options.tier());
        Election election = new Election(client, name, options, leader);
        election.thread.start();
        return election;
    }

    private void run() {
        try {
            while (!closed) {
                try {
                    if (!lead(client.lock(name, options))) {
                        Thread.sleep(RETRY_MILLIS); // a leader that fails at once must not spin
                    }
                } catch (UnavailableException | QuotaException | LockHeldException e) {
                    Engine.LOG.log(Level.WARNING, "campaigning again for " + name + ": " + e.getMessage());
                    Thread.sleep(RETRY_MILLIS);
                }
            }
        } catch (InterruptedException e) {
            // Outside a term, only close interrupts the thread.
        } catch (RuntimeException | Error e) {
            if (!(e instanceof MortiseException known && known.reason().equals("CLIENT_CLOSED"))) {
                Engine.LOG.log(Level.ERROR, "leaving the election " + name, e);
                stopped.completeExceptionally(e);
            }
        }
        stopped.complete(null);
    }

    /** Runs a term, and reports whether the leader was told to step down. */
    private boolean lead(Grant grant) {
        setTerm(grant);
        boolean told;
        try (Grant.Subscription subscription = grant.onLost(cause -> stepDown(grant))) {
            if (!closed) {
                Engine.LOG.log(Level.INFO, "leading " + name + " with token " + grant.token());
                leader.lead(grant);
            }
        } catch (InterruptedException | LockLostException e) {
            Engine.LOG.log(Level.DEBUG, "the leader of " + name + " stepped down", e);
        } catch (Exception e) {
            Engine.LOG.log(Level.WARNING, "the leader of " + name + " failed", e);
        } finally {
            told = setTerm(null);
            grant.releaseAsync().exceptionally(lost -> false).join();
        }
        return told || closed;
    }

    private boolean setTerm(Grant grant) {
        lock.lock();
        try {
            boolean told = steppingDown;
            term = grant;
            steppingDown = false;
            Thread.interrupted();
            return told;
        } finally {
            lock.unlock();
        }
    }

    private void stepDown(Grant grant) {
        lock.lock();
        try {
            if (grant == null || term != grant || steppingDown) {
                return;
            }
            steppingDown = true;
            thread.interrupt();
        } finally {
            lock.unlock();
        }
        CompletableFuture.delayedExecutor(STEP_DOWN_GRACE.toSeconds(), TimeUnit.SECONDS).execute(() -> {
            if (term == grant) {
                Engine.LOG.log(Level.ERROR, "the leader of " + name + " is still running after its interrupt");
            }
        });
    }

    /** Returns the grant of the current term, if this process leads. */
    public Optional<Grant> term() {
        return Optional.ofNullable(term).filter(Grant::isValid);
    }

    /** Reports whether this process leads. It compares the clock, as {@link Grant#isValid} does. */
    public boolean isLeader() {
        return term().isPresent();
    }

    /** Interrupts the current term, if any. Once the leader has returned, this process joins the back of the queue. */
    public void resign() {
        stepDown(term);
    }

    /**
     * Waits until the election or its client is closed.
     *
     * @throws MortiseException if the election ended because the service rejected the acquire
     */
    public void await() throws InterruptedException {
        try {
            stopped.get();
        } catch (ExecutionException e) {
            throw e.getCause() instanceof MortiseException known ? known : new CompletionException(e.getCause());
        }
    }

    /**
     * Leaves the election, and waits up to 10 seconds for the leader to return and the lock to be released. The lock
     * stays held for as long as the leader runs.
     */
    @Override
    public void close() {
        lock.lock();
        try {
            if (!closed) {
                closed = true;
                if (term == null) {
                    thread.interrupt();
                }
                resign();
            }
        } finally {
            lock.unlock();
        }
        try {
            if (Thread.currentThread() != thread) {
                stopped.get(STEP_DOWN_GRACE.toSeconds(), TimeUnit.SECONDS);
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        } catch (ExecutionException | TimeoutException e) {
            // Both are logged where they occur.
        }
    }
}
