package io.github.mortiselock;

import io.github.mortiselock.http.Faults;
import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.SequencedSet;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/**
 * A {@link Share} during one hold of the group's semaphore. docs/internals/sets.md defines the algorithm, which all
 * SDKs share. Only the thread of {@link #run} uses its state, and other threads post events.
 */
final class Member {
    /** Bounds how long a free partition can go unnoticed. */
    private static final long MAX_PAUSE_MILLIS = 1000;

    private final Share share;
    private final Grant membership;
    private final BlockingQueue<Runnable> events = new LinkedBlockingQueue<>();
    private final Map<Integer, Election> tasks = new HashMap<>(); // by partition, until the lock has been released
    private final SequencedSet<Integer> kept = new LinkedHashSet<>(); // the tasks that are not stopping, oldest first
    private final List<Integer> free = new ArrayList<>(); // found by the last search, and yet to be tried
    private int quota;
    private long minPauseMillis;
    private long pauseMillis;
    private TimeLimit pause; // precedes the next search; null unless it is running
    private Thread searcher; // null unless a search is running
    private boolean ended;

    /** A blocking read of the group. */
    private interface Read {
        void run() throws InterruptedException;
    }

    Member(Share share, Grant membership) {
        this.share = share;
        this.membership = membership;
    }

    /** Keeps the member's share until the membership ends, a call fails or the thread is interrupted. */
    void run() throws InterruptedException {
        Thread watcher = null;
        try {
            membership.whenEnded(() -> events.add(() -> ended = true));
            watcher = startRead(this::watch);
            while (!ended) {
                balance();
                Runnable event = pause == null ? events.take() : events.poll(pause.left(), TimeUnit.NANOSECONDS);
                if (event != null) {
                    event.run();
                } else {
                    pause = null;
                    searcher = startRead(this::search);
                }
            }
            Faults.log(Level.INFO, "the membership of the group " + share.group + " has ended", null);
        } finally {
            Stream.of(watcher, searcher).filter(Objects::nonNull).forEach(Thread::interrupt);
            stop();
        }
    }

    /** Ends the membership last, so that workers with another number of partitions cannot start beside a task. */
    private void stop() {
        tasks.values().forEach(Election::leave);
        var ends = tasks.values().stream().map(task -> task.stopped).toArray(CompletableFuture[]::new);
        CompletableFuture<Void> all = CompletableFuture.allOf(ends).exceptionally(logged -> null);
        // A stuck task must not keep the other partitions without an owner.
        all.copy().completeOnTimeout(null, Election.STEP_DOWN_GRACE.toSeconds(), TimeUnit.SECONDS).join();
        membership.releaseAsync().exceptionally(lost -> false).join();
        all.join();
    }

    private Thread startRead(Read read) {
        Thread thread = share.client.engine.thread("mortise-group-" + share.group, () -> Faults.persist(() -> {
            try {
                read.run();
            } catch (InterruptedException e) {
                // The member has stopped.
            } catch (MortiseException e) {
                events.add(() -> {
                    throw e;
                });
            }
        }));
        thread.start();
        return thread;
    }

    private void watch() throws InterruptedException {
        MortiseClient client = share.client;
        LockInfo seen = null;
        while (true) {
            try {
                LockInfo next = seen == null ? client.awaitState(membership.name()) : client.awaitChange(seen);
                events.add(() -> observe(next));
                seen = next;
            } catch (MortiseException e) {
                requireTemporary(e);
                Thread.sleep(Election.RETRY_MILLIS);
            }
        }
    }

    private static void requireTemporary(MortiseException e) {
        if (!Election.mayPass(e)) {
            throw e;
        }
    }

    private void observe(LockInfo members) {
        List<Long> tokens = members.holders().stream().map(LockInfo.Holder::token).sorted().toList();
        int next = quotaOf(share.partitions, tokens.indexOf(membership.token()), tokens.size());
        if (next > 0 && members.limit() != share.partitions) { // an admin has changed the semaphore's limit
            throw share.mismatch();
        }
        minPauseMillis = Math.clamp(2L * tokens.size(), 50, 400); // workers that start together all search
        if (next > quota) {
            resetSearch();
        }
        quota = next;
    }

    /** Older members get the remainder, so no quota rises in a join or falls in an exit. Rank -1 is unlisted. */
    static int quotaOf(int partitions, int rank, int members) {
        return rank < 0 ? 0 : Math.ceilDiv(partitions - rank, members);
    }

    private void resetSearch() {
        pauseMillis = minPauseMillis;
        pause = null;
        free.clear();
    }

    private void search() throws InterruptedException {
        Set<String> inUse = new HashSet<>();
        try {
            share.client.list(share.group + "/", Integer.MAX_VALUE, true).forEach(lock -> inUse.add(lock.name()));
        } catch (MortiseException e) {
            requireTemporary(e); // an incomplete list only costs tries
        }
        events.add(() -> {
            searcher = null;
            free.clear();
            IntStream.range(0, share.partitions)
                    .filter(index -> !tasks.containsKey(index) && !inUse.contains(share.group + "/" + index))
                    .forEach(free::add);
            Collections.shuffle(free);
            pauseMillis = free.isEmpty() ? Math.min(2 * pauseMillis, MAX_PAUSE_MILLIS) : minPauseMillis;
        });
    }

    /** Stops the newest tasks above the quota, and starts tasks below it. */
    private void balance() {
        while (kept.size() > quota) {
            tasks.get(kept.removeLast()).leave();
        }
        while (kept.size() < quota && !free.isEmpty()) {
            startTask(free.removeLast());
        }
        if (kept.size() < quota && pause == null && searcher == null) {
            long nanos = TimeUnit.MILLISECONDS.toNanos(pauseMillis);
            pause = TimeLimit.after(ThreadLocalRandom.current().nextLong(nanos / 2, nanos));
        }
    }

    private void startTask(int partition) {
        AtomicBoolean worked = new AtomicBoolean();
        Election task = share.startTask(partition, () -> worked.set(true));
        tasks.put(partition, task);
        kept.add(partition);
        task.stopped.whenComplete((none, error) -> events.add(() -> {
            tasks.remove(partition);
            kept.remove(partition);
            if (error instanceof MortiseException rejection) {
                throw rejection;
            } else if (worked.get() || task.overQuota) {
                resetSearch();
                pauseMillis = task.overQuota ? MAX_PAUSE_MILLIS : pauseMillis;
            }
        }));
    }
}
