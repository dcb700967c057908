package conformance;

import io.github.mortiselock.ClientBuilder;
import io.github.mortiselock.Election;
import io.github.mortiselock.Fence;
import io.github.mortiselock.Grant;
import io.github.mortiselock.Grants;
import io.github.mortiselock.LockHeldException;
import io.github.mortiselock.LockInfo;
import io.github.mortiselock.LockOptions;
import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.Reservation;
import io.github.mortiselock.Share;
import io.github.mortiselock.Tier;
import io.github.mortiselock.core.Json;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.lang.reflect.Proxy;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import javax.sql.DataSource;
import javax.sql.PooledConnection;
import org.postgresql.ds.PGConnectionPoolDataSource;

/**
 * The contract driver. ops/test/conformance/contract_protocol_linux_test.go defines its protocol. An instance is a
 * request, with the client or grant that it has produced.
 */
public final class ContractDriver {
    private static final Duration NO_LIMIT = Duration.ofDays(1);
    private static final Fence FENCE = new Fence(Fence.Dialect.POSTGRES);
    private static final Map<String, String> OUTCOMES = Map.of(
            "LockHeldException", "held",
            "UnavailableException", "unavailable",
            "LockLostException", "lost",
            "InvalidRequestException", "invalid",
            "IllegalArgumentException", "invalid",
            "ReservationEndedException", "ended",
            "DeniedException", "denied",
            "QuotaException", "quota",
            "CancellationException", "cancelled",
            "InterruptedException", "cancelled");

    private final Json request;
    private final String op;
    private final ContractDriver on;
    private final BlockingQueue<ContractDriver> inbox = new LinkedBlockingQueue<>(); // the requests for its body
    private final Map<String, Object> result = new HashMap<>(Map.of("outcome", "ok"));
    private volatile MortiseClient client;
    private volatile CompletableFuture<Grant> future;
    private volatile Thread interruptible;
    private final CompletableFuture<Share> share = new CompletableFuture<>();
    private volatile Grant grant;
    private volatile Grants grants;
    private volatile DataSource database;
    private volatile LockInfo state; // the latest of a watch
    private boolean interrupted; // while the body waited for a request

    private ContractDriver(Json request, ContractDriver on) {
        this.request = request;
        this.op = request.string("op");
        this.on = on;
    }

    public static void main(String[] args) throws IOException {
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        Map<Long, ContractDriver> calls = new HashMap<>();
        ContractDriver cancellable = null;
        for (String line; (line = in.readLine()) != null; ) {
            Json request = Json.parse(line);
            ContractDriver call = new ContractDriver(request, calls.get(request.number("on")));
            calls.put(request.number("id"), call);
            if (request.bool("cancellable")) {
                cancellable = call;
            }
            if (call.op.equals("exit")) {
                cancellable.future.cancel(true);
                if (request.bool("close")) {
                    call.on.client.close();
                }
                return;
            } else if (request.number("in") != 0) {
                calls.get(request.number("in")).inbox.add(call);
            } else if (request.bool("bulk")) {
                call.serveAsync();
            } else {
                Thread thread = new Thread(call::serveOnOwnThread);
                thread.setDaemon(true); // so that a waiting call does not prevent the exit
                thread.start();
            }
        }
    }

    /** Replies only once the calling thread has ended, because close keeps the grants of a running thread. */
    private void serveOnOwnThread() {
        Thread caller = new Thread(this::serve);
        caller.start();
        try {
            caller.join();
        } catch (InterruptedException e) {
            throw new AssertionError(e);
        }
        emit(result);
    }

    private void serveAsync() {
        CompletableFuture<?> done = op.equals("lock")
                ? on.client.lockAsync(request.string("name"), options()).thenAccept(granted -> grant = granted)
                : on.grant.releaseAsync();
        done.whenComplete((value, e) -> {
            if (e != null) {
                fail(e instanceof CompletionException ? e.getCause() : e);
            }
            emit(result);
        });
    }

    private void emit(Map<String, Object> fields) {
        Map<String, Object> all = new HashMap<>(fields);
        all.put("id", request.number("id"));
        System.out.println(Json.encode(all));
    }

    private void serve() {
        try {
            run(request.string("name"));
        } catch (Exception e) {
            fail(e);
        }
    }

    private void fail(Throwable e) {
        boolean closed = e instanceof MortiseException m && m.reason().equals("CLIENT_CLOSED");
        result.put("outcome", OUTCOMES.getOrDefault(e.getClass().getSimpleName(), closed ? "closed" : "other"));
        result.put("message", e.toString());
        if (e instanceof LockHeldException held) {
            held.reservation().ifPresent(this::report);
        }
    }

    private void report(Reservation r) {
        long millis = r.remaining().toMillis();
        result.put("reservation", Map.of("handle", r.handle(), "client", r.client(), "remaining_ms", millis));
    }

    private void run(String name) throws Exception {
        String handle = request.string("handle");
        switch (handle.isEmpty() ? op : "claim_" + op) {
            case "open" -> open();
            case "connect" -> on.client.connect(request.number("timeout_ms") > 0 ? duration("timeout_ms") : NO_LIMIT);
            case "lock" -> {
                future = request.bool("cancellable") ? on.client.lockAsync(name, options()) : null;
                grant = future != null ? future.get() : on.client.lock(name, options());
                result.put("token", grant.token());
            }
            case "lock_all" -> {
                grants = on.client.lockAll(request.strings("names"), options());
                result.put("tokens", request.strings("names").stream().map(n -> grants.get(n).token()).toList());
            }
            case "lock_any" -> {
                interruptible = Thread.currentThread();
                lockAny((int) request.number("count"));
            }
            case "share" -> {
                share.complete(on.client.share(name, (int) request.number("partitions"), options(), this::work));
                share.join().await();
            }
            case "scope" -> on.client.withLock(name, options(), this::body);
            case "reserve" -> {
                interruptible = Thread.currentThread();
                result.put("handle", on.client.reserve(name, duration("duration_ms"), options()));
                if (Thread.interrupted() != request.bool("cancellable")) {
                    throw new IllegalStateException("reserve has changed the interrupt status");
                }
            }
            case "claim_lock" -> {
                future = request.bool("cancellable") ? on.client.claimAsync(handle, options()) : null;
                grant = future != null ? future.get() : on.client.claim(handle, options());
                result.put("token", grant.token());
            }
            case "claim_scope" -> on.client.withClaim(handle, options(), this::body);
            case "claim_unreserve" -> result.put("running", on.client.unreserve(handle, options()));
            case "show" -> on.client.describe(name).reservation().ifPresent(this::report);
            case "list" -> on.client.list(name, 1).get(0).reservation().ifPresent(this::report);
            case "count" -> result.put("count", on.client.list(name, Integer.MAX_VALUE).size());
            case "fence" -> on.fence(request.string("endpoint"));
            case "extend" -> on.grant.extendReservation(duration("duration_ms"));
            case "end" -> on.grant.endReservation();
            case "set_min_hold" -> result.put("running", on.grant.setMinHoldAsync(duration("duration_ms")).get());
            case "campaign" -> campaign(name);
            case "describe" -> on.client.describe(name, Tier.FAST);
            case "watch" -> state = on.client.awaitState(name);
            case "next" -> {
                on.state = on.on.client.awaitChange(on.state);
                on.state.reservation().ifPresent(this::report);
            }
            case "close" -> on.client.close();
            case "check" -> {
                Runnable check = on.grants != null ? on.grants::check : on.grant::check;
                check.run();
            }
            case "release" -> (on.grants != null ? on.grants : on.grant).close();
            case "state" -> {
                result.put("valid", on.grant.isValid());
                result.put("suspended", on.grant.isSuspended());
                result.put("time_left", !on.grant.remaining().isZero());
            }
            case "enter" -> {
                on.grant.beginScope();
                try (Grant held = on.grant) {
                    body(held);
                }
            }
            case "await_stop" -> awaitStop();
            case "await_resume" -> on.grant.awaitResume(NO_LIMIT);
            case "forget" -> {
                on.grant = null;
                on.future = null;
                System.gc();
            }
            case "cancel" -> {
                if (on.op.equals("share")) {
                    on.share.join().close();
                } else if (on.interruptible != null) {
                    on.interruptible.interrupt();
                } else {
                    on.future.cancel(true);
                }
            }
            default -> throw new UnsupportedOperationException(op);
        }
    }

    private void lockAny(int count) throws InterruptedException {
        if (count == 0) {
            grant = on.client.lockAny(request.strings("names"), options());
            result.put("name", grant.name());
            result.put("token", grant.token());
        } else {
            grants = on.client.lockSome(request.strings("names"), count, options());
            result.put("names", grants.all().stream().map(Grant::name).toList());
        }
    }

    private Duration duration(String key) {
        return Duration.ofMillis(request.number(key));
    }

    private void open() {
        String[] endpoints = request.string("endpoint").split(",");
        ClientBuilder builder = MortiseClient.builder().endpoints(endpoints).ttl(duration("ttl_ms"));
        if (request.number("request_timeout_ms") > 0) {
            builder.requestTimeout(duration("request_timeout_ms"));
        }
        if (!request.string("ca_file").isEmpty()) {
            builder.caFile(Path.of(request.string("ca_file")));
        }
        if (!request.string("token").isEmpty()) {
            builder.token(request.string("token"));
        }
        if (!request.string("hook").isEmpty()) {
            builder.hook(PrintedTrace.hook(request.string("hook"), request.string("hook_at")));
        }
        if (request.bool("hanging_token")) {
            builder.token(() -> new CompletableFuture<String>().completeOnTimeout("late", 1, TimeUnit.MINUTES).join());
        }
        client = builder.allowPlaintextToken(request.bool("allow_plaintext_token")).build();
    }

    private LockOptions options() {
        Duration fastTtl = duration("fast_ttl_ms");
        int permits = (int) Math.max(request.number("permits"), 1);
        int limit = (int) request.number("limit");
        LockOptions options = switch (request.string("mode")) {
            case "shared" -> LockOptions.shared();
            case "counted" -> limit == 0 ? LockOptions.counted(permits) : LockOptions.counted(permits, limit);
            default -> fastTtl.isZero() ? LockOptions.exclusive() : LockOptions.fast(fastTtl);
        };
        options = options.withLockDelay(duration("lock_delay_ms")).withMaxSuspend(duration("max_suspend_ms"));
        if (request.number("min_hold_ms") > 0) {
            options = options.withMinHold(duration("min_hold_ms"));
        }
        if (request.number("max_hold_ms") > 0) {
            options = options.withMaxHold(duration("max_hold_ms"));
        }
        boolean limited = request.bool("try") || request.number("timeout_ms") > 0;
        return limited ? options.withTimeout(duration("timeout_ms")) : options;
    }

    private void fence(String url) throws SQLException {
        if (database == null) {
            PGConnectionPoolDataSource source = new PGConnectionPoolDataSource();
            source.setUrl(url.replace("postgres:", "jdbc:postgresql:"));
            PooledConnection pooled = source.getPooledConnection();
            // A pool of one connection. The fence calls only getConnection.
            database = (DataSource) Proxy.newProxyInstance(ClassLoader.getSystemClassLoader(),
                    new Class<?>[] {DataSource.class}, (proxy, method, args) -> pooled.getConnection());
        }
        FENCE.transaction(database, grant, connection -> {
            try (Statement write = connection.createStatement()) {
                return write.executeUpdate("UPDATE counter SET n = n + 1");
            }
        });
    }

    private void campaign(String name) throws InterruptedException {
        CompletableFuture<Election> election = new CompletableFuture<>();
        election.complete(on.client.campaign(name, options(), term -> {
            body(term);
            if (term.isValid()) {
                election.join().close();
            }
        }));
        election.join().await();
    }

    private void work(int partition, Grant held) throws InterruptedException {
        if (request.numbers("failing").contains((long) partition)) {
            emit(Map.of("work", Map.of("partition", partition, "token", held.token(), "failed", true)));
            throw new IllegalStateException("a failing partition");
        }
        emit(Map.of("work", Map.of("partition", partition, "token", held.token(), "running", true)));
        try {
            Thread.sleep(NO_LIMIT);
        } catch (InterruptedException e) {
            Thread.sleep(duration("duration_ms"));
        } finally {
            emit(Map.of("work", Map.of("partition", partition, "token", held.token(), "valid", held.isValid())));
        }
    }

    private Void body(Grant held) {
        grant = held;
        interrupted = false;
        emit(Map.of("entered", true, "token", held.token()));
        for (ContractDriver inner = nextRequest(); !inner.op.equals("leave"); inner = nextRequest()) {
            inner.serve();
            inner.emit(inner.result);
        }
        return null;
    }

    private ContractDriver nextRequest() {
        while (true) {
            try {
                return inbox.take();
            } catch (InterruptedException e) {
                interrupted = true;
            }
        }
    }

    /** A leader is told to stop by an interrupt, and other work by its grant. */
    private void awaitStop() {
        try {
            if (request.number("in") == 0 || !on.op.equals("campaign")) {
                on.grant.awaitEnd(NO_LIMIT);
            } else if (!on.interrupted) {
                Thread.sleep(NO_LIMIT.toMillis());
            }
        } catch (InterruptedException e) {
            on.interrupted = true;
        }
    }
}
