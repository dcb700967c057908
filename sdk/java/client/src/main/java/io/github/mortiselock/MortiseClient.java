package io.github.mortiselock;

import io.github.mortiselock.core.Core;
import io.github.mortiselock.core.Json;
import io.github.mortiselock.core.Request;
import io.github.mortiselock.http.Engine;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.BiFunction;
import java.util.function.Function;

/**
 * A client of one cluster. It is thread-safe, connects on first use, and is meant to be shared by a whole process.
 *
 * <p>Locks are granted in FIFO order. Calls are retried at other gateways, and fail with a {@link MortiseException}. An
 * acquire that fails, is interrupted or is cancelled leaves no hold and no wait. A virtual thread is not pinned
 * while it waits for the service. Futures complete on threads of the client, which may be blocked.
 *
 * <p>A <em>scope</em> is work that the client knows to run under a lock: that of {@link #withLock},
 * {@link #withLockAsync}, {@link #campaign} or {@link #share}. Locks are not reentrant, so an acquire that would wait
 * for a scope of its own thread fails with an {@link InvalidRequestException}. If the thread got the grant from
 * {@link #lock}, it may have passed it to another thread, so the acquire logs a warning and waits.
 */
public final class MortiseClient implements AutoCloseable {
    /** The work of {@link #withLock}, which returns a T or throws an E. */
    @FunctionalInterface
    public interface Work<T, E extends Exception> {
        /** Does the work, which must be complete when this method returns, or when the stage that it returns is. */
        T run(Grant grant) throws E;
    }

    static final long WATCH_WAIT_MILLIS = 10_000;

    final Set<Election> elections = ConcurrentHashMap.newKeySet();
    final Set<Share> shares = ConcurrentHashMap.newKeySet();
    final Engine engine;
    private final Owners owners;
    private final long requestTimeout;
    private final long maxSuspend;
    private final Observer observer;

    MortiseClient(Engine engine, long requestTimeout, long maxSuspend, Observer observer) {
        this.observer = observer;
        this.engine = engine;
        this.requestTimeout = requestTimeout;
        this.maxSuspend = maxSuspend;
        owners = new Owners(engine);
    }

    /** Returns a builder with the default settings. */
    public static ClientBuilder builder() {
        return new ClientBuilder();
    }

    /** Is like {@link #connect(Duration)}, but waits without limit. */
    public void connect() throws InterruptedException {
        connect(Duration.ofNanos(Core.FOREVER));
    }

    /**
     * Waits until a gateway has accepted the client's credentials. It is optional: call it at startup to find wrong
     * settings, and so that the first acquire does not spend its timeout on loading classes and connecting. The client
     * stays usable after a failure.
     *
     * @param timeout a positive duration
     * @throws UnavailableException with the cause, if the timeout passes first
     * @throws DeniedException if the credentials are rejected
     */
    public void connect(Duration timeout) throws InterruptedException {
        long nanos = Arguments.positiveNanos("timeout", timeout);
        await(start(new CallFuture<Json>(), (core, future) -> core.connect(nanos, future::deliver, future::fail)));
    }

    /** Acquires an exclusive lock. It waits without limit, also while the service is unreachable. */
    public Grant lock(String name) throws InterruptedException {
        return lock(name, LockOptions.exclusive());
    }

    /**
     * Acquires a lock.
     *
     * @param name 1 to 512 bytes of UTF-8 without control characters
     * @throws LockHeldException if the lock was busy until the {@linkplain LockOptions#withTimeout timeout}
     * @throws UnavailableException if the timeout passed before the service responded
     * @throws QuotaException if a quota or an overload delayed the call until the timeout, or a quota rules it out
     */
    public Grant lock(String name, LockOptions options) throws InterruptedException {
        return handOver(lockUnused(name, options));
    }

    /** Is like {@link #lock(String, LockOptions)}, for a caller that calls {@link Grant#use} itself. */
    Grant lockUnused(String name, LockOptions options) throws InterruptedException {
        checkInterrupt();
        return awaitGrant(acquire(name, options, Core.FOREVER, false));
    }

    static Grant handOver(Grant grant) {
        MortiseException error = grant.handOver();
        if (error != null) {
            throw error;
        }
        return grant;
    }

    /** Acquires an exclusive lock if it is free. */
    public Optional<Grant> tryLock(String name) throws InterruptedException {
        return tryLock(name, LockOptions.exclusive());
    }

    /** Acquires a lock if it is free, or becomes so within the {@linkplain LockOptions#withTimeout timeout}. */
    public Optional<Grant> tryLock(String name, LockOptions options) throws InterruptedException {
        checkInterrupt();
        try {
            return Optional.of(handOver(awaitGrant(acquire(name, options, 0, false))));
        } catch (LockHeldException e) {
            return Optional.empty();
        }
    }

    /** Runs work under an exclusive lock, as {@link #withLock(String, LockOptions, Work)} does. */
    public <T, E extends Exception> T withLock(String name, Work<T, E> work) throws E, InterruptedException {
        return withLock(name, LockOptions.exclusive(), work);
    }

    /**
     * Acquires a lock as {@link #lock(String, LockOptions)} does, runs the work on the calling thread, and releases the
     * lock. A loss does not interrupt the thread, so the work must {@linkplain Grant#check check} its grant.
     *
     * <p>If the work returns an incomplete {@link CompletionStage}, the lock stays held until that completes. Prefer
     * {@link #withLockAsync} for such work, because it also reports a loss in that time.
     *
     * @throws LockLostException if the lock was lost before the work returned. The work starts only with a valid grant.
     */
    public <T, E extends Exception> T withLock(String name, LockOptions options, Work<T, E> work)
            throws E, InterruptedException {
        Objects.requireNonNull(work, "work");
        Grant grant = lockUnused(name, options);
        T result;
        boolean continues;
        try {
            grant.beginScope();
            result = work.run(grant);
            continues = result instanceof CompletionStage<?> stage && releaseAfter(stage, grant);
        } catch (Throwable e) {
            try (grant) { // adds a loss as a suppressed exception
                throw e;
            }
        }
        if (continues) {
            grant.checkNotLost();
        } else {
            grant.release();
        }
        return result;
    }

    /** Releases the grant when the stage completes. Does nothing and returns false if it is known to be complete. */
    private static boolean releaseAfter(CompletionStage<?> stage, Grant grant) {
        CompletableFuture<Void> done = new CompletableFuture<>(); // a stage need not support toCompletableFuture
        stage.whenComplete((value, error) -> done.complete(null));
        if (done.isDone()) {
            return false;
        }
        grant.setOwner(null, true); // the work continues on unknown threads
        done.thenRun(grant::releaseAsync);
        return true;
    }

    /** Acquires several exclusive locks, as {@link #lockAll(Collection, LockOptions)} does. */
    public Grants lockAll(Collection<String> names) throws InterruptedException {
        return lockAll(names, LockOptions.exclusive());
    }

    /**
     * Acquires exclusive locks on all names, or on none. Free names cost a few round trips together. It waits for one
     * name at a time in the order of their UTF-8 bytes, as every SDK does, so concurrent calls neither deadlock nor
     * starve. Other clients see the first locks held while it waits for the rest. After a failure it frees them,
     * without a minimum hold or a lock-delay.
     *
     * @param names 1 to 100,000 distinct names. A repeated name is locked once.
     * @param options the options of each acquire, which must be exclusive. The timeout limits the whole call.
     * @throws QuotaException if a quota of holds is full, unless there is only one name
     * @throws LockLostException if one of the first locks was lost or suspended during the call
     */
    public Grants lockAll(Collection<String> names, LockOptions options) throws InterruptedException {
        checkInterrupt();
        return new LockAll(this, names, options).lock();
    }

    /** Acquires one of several locks, as {@link #lockAny(Collection, LockOptions)} does. It waits without limit. */
    public Grant lockAny(Collection<String> names) throws InterruptedException {
        return lockAny(names, LockOptions.exclusive());
    }

    /**
     * Acquires a random free name as {@link #lock(String, LockOptions)} does, and {@link Grant#name} tells which.
     * Callers with equal sets of names are served in arrival order, in any SDK. They queue at one further lock, whose
     * name begins with the first name in byte order. A grant that the call does not return leaves no minimum hold and
     * no lock-delay.
     *
     * @param names 1 to 1,000 distinct names
     * @param options exclusive and strict. The timeout limits the whole call.
     * @throws QuotaException if a quota of holds is full
     */
    public Grant lockAny(Collection<String> names, LockOptions options) throws InterruptedException {
        return usePool(names, 1, options).lock(grants -> handOver(grants.getFirst()));
    }

    /** Acquires one of several locks if one is free, as {@link #tryLockAny(Collection, LockOptions)} does. */
    public Optional<Grant> tryLockAny(Collection<String> names) throws InterruptedException {
        return tryLockAny(names, LockOptions.exclusive());
    }

    /** Is like {@link #lockAny(Collection, LockOptions)}, but by default is empty as soon as no name is free. */
    public Optional<Grant> tryLockAny(Collection<String> names, LockOptions options) throws InterruptedException {
        try {
            return Optional.of(lockAny(names, options.tryingByDefault()));
        } catch (LockHeldException e) {
            return Optional.empty();
        }
    }

    /** Acquires some of several locks, as {@link #lockSome(Collection, int, LockOptions)} does, without a timeout. */
    public Grants lockSome(Collection<String> names, int count) throws InterruptedException {
        return lockSome(names, count, LockOptions.exclusive());
    }

    /**
     * Is like {@link #lockAny(Collection, LockOptions)} for several names, and {@link Grants#all} tells which. It takes
     * them together and holds none while it waits, so it cannot deadlock as nested calls of {@code lockAny} can.
     *
     * @param count 1 to the number of distinct names
     */
    public Grants lockSome(Collection<String> names, int count, LockOptions options) throws InterruptedException {
        return usePool(names, count, options).lock(Grants::handOver);
    }

    /** Acquires some locks if enough are free, as {@link #tryLockSome(Collection, int, LockOptions)} does. */
    public Optional<Grants> tryLockSome(Collection<String> names, int count) throws InterruptedException {
        return tryLockSome(names, count, LockOptions.exclusive());
    }

    /** Is like {@link #tryLockAny(Collection, LockOptions)}, for {@link #lockSome(Collection, int, LockOptions)}. */
    public Optional<Grants> tryLockSome(Collection<String> names, int count, LockOptions options)
            throws InterruptedException {
        try {
            return Optional.of(lockSome(names, count, options.tryingByDefault()));
        } catch (LockHeldException e) {
            return Optional.empty();
        }
    }

    private LockAny usePool(Collection<String> names, int count, LockOptions options) throws InterruptedException {
        checkInterrupt();
        Pool pool = Pool.of(names, count);
        options.requireExclusiveStrict("the locks of a pool");
        options.request(pool.turn(), Core.FOREVER, maxSuspend); // throws here rather than after the wait
        if (options.timeoutOr(Core.FOREVER) > 0) {
            owners.checkReentry(pool);
        }
        return new LockAny(this, pool, options, new TimeLimit(limitOf(options)));
    }

    /** Acquires an exclusive lock, as {@link #lockAsync(String, LockOptions)} does. */
    public PendingGrant lockAsync(String name) {
        return lockAsync(name, LockOptions.exclusive());
    }

    /**
     * Is like {@link #lock(String, LockOptions)}, but does not block.
     *
     * <p>Cancelling or completing the future, or a stage derived from it, withdraws an acquire that is still waiting.
     * A timeout or a cancellation can coincide with the grant, which the caller then never receives. A caller that may
     * stop waiting must therefore {@linkplain PendingGrant#close close} the future, or use {@link #withLockAsync}.
     */
    public PendingGrant lockAsync(String name, LockOptions options) {
        return acquire(name, options, Core.FOREVER, true);
    }

    /** Starts an acquire. Unless its future goes to the application, the caller must call {@link Grant#use}. */
    PendingGrant acquire(String name, LockOptions options, long defaultTimeout, boolean forApplication) {
        Request request = options.request(name, defaultTimeout, maxSuspend);
        Hook.AcquireInfo info = new Hook.AcquireInfo(name, options.mode(), options.tier(), request.timeout() > 0);
        Hook.Trace trace = observer.start(info, owners.warningOfOwnPermits(info));
        PendingGrant pending = new PendingGrant();
        if (request.timeout() > 0) {
            try {
                owners.checkReentry(name, options);
            } catch (InvalidRequestException e) {
                trace.acquired(0, Duration.ZERO, e);
                pending.fail(e);
                return pending;
            }
        }
        return start(pending, (core, future) -> core.acquire(request, trace, hold -> {
            Grant grant = new Grant(engine, owners, hold, options);
            MortiseException error = forApplication ? grant.handOver() : null;
            if (error == null) {
                future.deliver(grant);
            } else {
                future.fail(error);
            }
        }, future::fail));
    }

    /** Waits for an acquire, and makes the calling thread the owner of its grant. */
    static Grant awaitGrant(CallFuture<Grant> acquire) throws InterruptedException {
        return own(await(acquire));
    }

    static Grant own(Grant grant) {
        grant.setOwner(Thread.currentThread(), false);
        LockLostException cause = grant.cause();
        if (cause != null && cause.lossReason() == LossReason.CLOSED) { // while the grant was being delivered
            grant.releaseAsync();
            throw Core.closedError();
        }
        return grant;
    }

    /** Runs work under an exclusive lock, as {@link #withLockAsync(String, LockOptions, Function)} does. */
    public <T> CompletableFuture<T> withLockAsync(String name, Function<Grant, ? extends CompletionStage<T>> work) {
        return withLockAsync(name, LockOptions.exclusive(), work);
    }

    /**
     * Acquires a lock, starts the work, and releases the lock when the work's stage completes. It does not block.
     *
     * <p>Cancelling or completing the returned future withdraws an acquire that is still waiting. Work that has started
     * keeps the lock, and its stage is not cancelled, because that would not stop it.
     *
     * @return the work's result, after the release. If the work succeeds but the lock was lost, the future fails with a
     *     {@link LockLostException}. The work starts only with a valid grant.
     */
    public <T> CompletableFuture<T> withLockAsync(
            String name, LockOptions options, Function<Grant, ? extends CompletionStage<T>> work) {
        Objects.requireNonNull(work, "work");
        CallFuture<Grant> acquired = acquire(name, options, Core.FOREVER, false);
        CallFuture<T> result = new CallFuture<>();
        result.withdraw = () -> acquired.cancel(false);
        acquired.thenCompose(grant -> runAndRelease(grant, work)).whenComplete((value, error) -> {
            if (error == null) {
                result.deliver(value);
            } else {
                result.fail(Objects.requireNonNullElse(error.getCause(), error)); // unwraps a CompletionException
            }
        });
        return result;
    }

    private static <T> CompletionStage<T> runAndRelease(
            Grant grant, Function<Grant, ? extends CompletionStage<T>> work) {
        CompletableFuture<T> done = CompletableFuture.completedFuture(grant).thenCompose(granted -> {
            try {
                granted.beginScope();
                return work.apply(granted);
            } finally {
                granted.setOwner(null, true); // the work continues on unknown threads
            }
        });
        CompletableFuture<Boolean> released = done.handle((value, error) -> grant).thenCompose(Grant::releaseAsync);
        return done.thenCombine(released, (value, confirmed) -> value);
    }

    /** Reserves a lock, as {@link #reserve(String, Duration, LockOptions)} does. It waits without limit. */
    public String reserve(String name, Duration duration) throws InterruptedException {
        return reserve(name, duration, LockOptions.exclusive());
    }

    /**
     * Waits for a lock as {@link #lock(String, LockOptions)} does, and reserves it for a positive duration of up to
     * seven days. The reservation outlives this process. If the timeout passes or the thread is interrupted after the
     * lock has been reserved, the call returns the handle at once, and leaves the interrupt status set.
     *
     * @param options exclusive and strict, without a lock-delay or a minimum hold
     * @return the handle for {@link #claim}. It is ASCII, works in every SDK, and is not a secret.
     */
    public String reserve(String name, Duration duration, LockOptions options) throws InterruptedException {
        long key = Handle.newKey();
        long until = limitOf(options);
        Grant grant = lock(name, options.reserving(duration, key));
        releaseUntil(grant, until);
        return new Handle(name, grant.token(), key).format();
    }

    /** Returns the value of System.nanoTime at which a call that starts now must end. */
    private long limitOf(LockOptions options) {
        long timeout = options.timeoutOr(Core.FOREVER);
        return System.nanoTime() + (timeout == 0 ? requestTimeout : timeout);
    }

    /** Releases a grant that the application will not receive, so that its next acquire does not find the hold. */
    private static void releaseUntil(Grant grant, long until) {
        try {
            grant.releaseAsync().get(until - System.nanoTime(), TimeUnit.NANOSECONDS);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        } catch (ExecutionException | TimeoutException ignored) {
            // The hold has ended, or its release continues in the background.
        }
    }

    /** Ends a reservation, as {@link #unreserve(String, LockOptions)} does. It waits without limit. */
    public boolean unreserve(String handle) throws InterruptedException {
        return unreserve(handle, LockOptions.exclusive());
    }

    /**
     * Ends a reservation, which frees its lock. It claims the reservation briefly, so it waits for a running claim
     * instead of interrupting it. It fails as {@link #claim(String, LockOptions)} and {@link Grant#endReservation} do.
     *
     * @param options as for {@code reserve}. The timeout limits the whole call.
     * @return false if the reservation had already ended
     */
    public boolean unreserve(String handle, LockOptions options) throws InterruptedException {
        long until = limitOf(options);
        Grant grant;
        try {
            grant = claim(handle, options);
        } catch (ReservationEndedException e) {
            return false;
        }
        try {
            grant.changeReservation(0, until - System.nanoTime());
        } catch (InterruptedException | RuntimeException e) {
            grant.releaseAsync();
            throw e;
        }
        releaseUntil(grant, until);
        return true;
    }

    /** Claims a reservation, as {@link #claim(String, LockOptions)} does. It waits without limit. */
    public Grant claim(String handle) throws InterruptedException {
        return claim(handle, LockOptions.exclusive());
    }

    /**
     * Acquires a reserved lock as {@link #lock(String, LockOptions)} does, but waits only for other claims. The
     * reservation continues after the grant, unless that {@linkplain Grant#endReservation ends} it. If it has expired
     * by the release, the client logs a warning.
     *
     * @param options as for {@code reserve}
     * @throws ReservationEndedException if the reservation is not running
     * @throws IllegalArgumentException if the handle is malformed
     * @throws DeniedException if the reservation belongs to another identity
     */
    public Grant claim(String handle, LockOptions options) throws InterruptedException {
        Handle parsed = Handle.parse(handle);
        return lock(parsed.name(), options.claiming(parsed));
    }

    /** Is like {@link #lockAsync(String, LockOptions)}, for a {@linkplain #claim(String, LockOptions) claim}. */
    public PendingGrant claimAsync(String handle, LockOptions options) {
        Handle parsed = Handle.parse(handle);
        return lockAsync(parsed.name(), options.claiming(parsed));
    }

    /** Is like {@link #withLock(String, LockOptions, Work)}, for a {@linkplain #claim(String, LockOptions) claim}. */
    public <T, E extends Exception> T withClaim(String handle, LockOptions options, Work<T, E> work)
            throws E, InterruptedException {
        Handle parsed = Handle.parse(handle);
        return withLock(parsed.name(), options.claiming(parsed), work);
    }

    /** Joins an election without a value, as {@link #campaign(String, LockOptions, Election.Leader)} does. */
    public Election campaign(String name, Election.Leader leader) {
        return campaign(name, LockOptions.exclusive(), leader);
    }

    /**
     * Joins an election, whose leader is the holder of a lock, and returns at once. Other clients find the leader and
     * its {@linkplain LockOptions#withValue value} with {@link #awaitState} and {@link #awaitChange}.
     *
     * @param options the options of each term's acquire, which must be exclusive and strict
     */
    public Election campaign(String name, LockOptions options, Election.Leader leader) {
        options.request(name, Core.FOREVER, maxSuspend); // throws here rather than on the election's thread
        return Election.start(this, name, options, leader);
    }

    /** Joins a group of workers, as {@link #share(String, int, LockOptions, Share.Worker)} does. */
    public Share share(String group, int partitions, Share.Worker worker) {
        return share(group, partitions, LockOptions.exclusive(), worker);
    }

    /**
     * Joins a group of workers, in any SDK, and returns at once. The worker runs for this member's share of the
     * partitions. The shares differ by at most one, and a join or an exit moves only the share of that member. At most
     * 1,000 members get a share. The client needs the verbs acquire and read for the group's names.
     *
     * @param group partition i is the lock {@code group/i}, and the members hold {@code group/members}
     * @param partitions 1 to 10,000. A worker waits as a spare while the group runs with another number.
     * @param options the options of each partition's acquire, which must be exclusive and strict. A timeout is ignored.
     */
    public Share share(String group, int partitions, LockOptions options, Share.Worker worker) {
        options.request(group, Core.FOREVER, maxSuspend); // throws here rather than on the share's thread
        return new Share(this, group, partitions, options, worker).start();
    }

    /** Returns the state of a strict lock. The read is linearizable. */
    public LockInfo describe(String name) throws InterruptedException {
        return describe(name, Tier.STRICT);
    }

    /** Returns the state of a lock. */
    public LockInfo describe(String name, Tier tier) throws InterruptedException {
        return await(startDescribe(name, tier));
    }

    /** Is like {@link #describe(String, Tier)}, but does not block. */
    public CompletableFuture<LockInfo> describeAsync(String name, Tier tier) {
        return startDescribe(name, tier);
    }

    private CallFuture<LockInfo> startDescribe(String name, Tier tier) {
        Map<String, Object> query =
                Map.of("name", Arguments.text("name", name), "tier", tier.name().toLowerCase(Locale.ROOT));
        return read("Describe", query, json -> LockInfo.of(name, json));
    }

    /**
     * Is like {@link #describe(String)}, but waits without limit for the service, also if that has not started yet. Use
     * it for the first result in a loop around {@link #awaitChange}.
     */
    public LockInfo awaitState(String name) throws InterruptedException {
        Map<String, Object> query = Map.of("name", Arguments.text("name", name), "wait_ms", 0L);
        return await(read("Describe", query, json -> LockInfo.of(name, json)));
    }

    /**
     * Waits, also through an outage, until the holders or the reservation of a strict lock differ from an earlier
     * result. Brief holds may be skipped.
     */
    public LockInfo awaitChange(LockInfo seen) throws InterruptedException {
        Arguments.require(!seen.version().isEmpty(), "the lock must be in the strict tier", seen.name());
        Map<String, Object> query =
                Map.of("name", seen.name(), "version", seen.version(), "wait_ms", WATCH_WAIT_MILLIS);
        while (true) {
            LockInfo info = await(read("Describe", query, json -> LockInfo.of(seen.name(), json)));
            if (!info.version().equals(seen.version())) {
                return info;
            }
        }
    }

    /**
     * Returns the strict locks in use whose names have a prefix, sorted by name. The result is not a snapshot.
     *
     * @param limit the maximum number of locks to return
     * @throws UnavailableException if a shard did not respond, so that the list would be incomplete
     */
    public List<ListedLock> list(String prefix, int limit) throws InterruptedException {
        Arguments.require(limit > 0, "limit must be positive", limit);
        List<ListedLock> locks = new ArrayList<>();
        String pageToken = "";
        do {
            int size = Math.min(limit - locks.size(), 1000);
            Map<String, Object> query =
                    Map.of("prefix", Arguments.text("prefix", prefix), "page_token", pageToken, "page_size", size);
            Json page = await(read("List", query, Function.identity()));
            if (!page.list("unreachable_shards").isEmpty()) {
                throw new UnavailableException("the list is incomplete, because a shard did not respond");
            }
            page.list("locks").forEach(lock -> locks.add(ListedLock.of(lock)));
            pageToken = page.string("next_page_token");
        } while (!pageToken.isEmpty() && locks.size() < limit);
        return locks;
    }

    CallFuture<Json> findFree(Map<String, Object> query) {
        return read("FindFree", query, Function.identity());
    }

    private <T> CallFuture<T> read(String method, Map<String, Object> query, Function<Json, T> convert) {
        return start(new CallFuture<T>(), (core, future) -> core.read(method, query, json -> {
            try {
                future.deliver(convert.apply(json));
            } catch (IllegalArgumentException e) {
                future.fail(new MortiseException("unexpected response to " + method + ": " + e, "", Duration.ZERO));
            }
        }, future::fail));
    }

    private <F extends CallFuture<?>> F start(F future, BiFunction<Core, F, Core.Operation> call) {
        Core.Operation operation = engine.start(core -> call.apply(core, future));
        future.withdraw = () -> engine.run(core -> operation.withdraw());
        return future;
    }

    private static void checkInterrupt() throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
    }

    static <T> T await(CallFuture<T> future) throws InterruptedException {
        try {
            return future.get();
        } catch (InterruptedException e) {
            future.withdraw.run(); // also if the result has just arrived
            throw e;
        } catch (ExecutionException e) {
            throw (MortiseException) e.getCause().fillInStackTrace();
        }
    }

    /**
     * Fails all waits and later calls, {@linkplain Election#close closes} all elections and shares, and makes all
     * grants invalid with {@link LossReason#CLOSED}, which tells their work to stop.
     *
     * <p>The lock of a running scope stays held until the scope ends. The client cannot see a try-with-resources block,
     * so a lock that a blocking call returned to another thread, which is still alive, also stays held until its
     * release. All other locks are freed at once, except that a lost or suspended one keeps its lock-delay. The call
     * waits for those releases for up to the request timeout. Unless a lock stays held, it then waits up to 2 seconds
     * for the client's threads to end, which only a blocked callback or DNS lookup delays.
     */
    @Override
    public void close() {
        Thread closer = Thread.currentThread();
        List<Election> open = List.copyOf(elections);
        List<Share> joined = List.copyOf(shares);
        open.forEach(Election::leave);
        joined.forEach(Share::leave);
        engine.run(core -> core.close(hold -> owners.mayBeInUse(hold, closer)));
        open.forEach(Election::close);
        joined.forEach(Share::close);
        engine.awaitSettled();
        observer.close();
        engine.awaitThreads();
    }
}
