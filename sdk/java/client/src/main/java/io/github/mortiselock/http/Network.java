package io.github.mortiselock.http;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.mortiselock.DeniedException;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.UnavailableException;
import io.github.mortiselock.core.Effect;
import io.github.mortiselock.core.Json;
import io.github.mortiselock.core.Route;
import java.io.ByteArrayOutputStream;
import java.net.ConnectException;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.net.http.HttpTimeoutException;
import java.nio.channels.UnresolvedAddressException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** Performs the core's requests with the JDK's HTTP client. Its methods do not block. */
final class Network {
    private static final String CLUSTER_HEADER = "Mortise-Cluster-Id";
    private static final int MAX_RESPONSE_BYTES = 64 << 20;
    private static final long MIN_PATIENCE = TimeUnit.SECONDS.toNanos(2);
    private static final long MAX_PATIENCE = TimeUnit.SECONDS.toNanos(32);

    private final Engine engine;
    private final Executor executor;
    private final Tls tls;
    private final Supplier<String> token;
    private final Resolver resolver;
    private final Map<Long, Pool> pools = new ConcurrentHashMap<>();
    /** By ID, a future that completes when the request is aborted. */
    private final Map<Long, CompletableFuture<Void>> aborts = new ConcurrentHashMap<>();

    Network(Engine engine, Executor executor, List<Route> routes, Tls tls, Supplier<String> token) {
        this.engine = engine;
        this.executor = executor;
        this.tls = tls;
        this.token = token;
        resolver = new Resolver(engine, executor, routes);
    }

    void send(Effect.Send send) {
        resolver.start();
        CompletableFuture<Void> aborted = new CompletableFuture<>();
        Pool pool = pools.computeIfAbsent(send.pool(), id -> new Pool(send.route(), MIN_PATIENCE));
        aborts.put(send.id(), aborted);
        executor.execute(() -> {
            try {
                HttpRequest request = request(send);
                if (!aborted.isDone()) {
                    CompletableFuture<?> response = pool.client().sendAsync(request, info -> read(send, pool, info));
                    response.exceptionally(error -> fail(send, error));
                    aborted.thenRun(() -> response.cancel(true));
                }
            } catch (RuntimeException | Error e) {
                fail(send, e);
            }
        });
    }

    void abort(long id) {
        CompletableFuture<Void> aborted = aborts.get(id);
        if (aborted != null) {
            executor.execute(() -> aborted.complete(null));
            aborts.remove(id);
        }
    }

    /**
     * Replaces the HTTP client of a pool. One that has never had a success may have stopped, as it does for good after
     * an OutOfMemoryError. It is replaced after a time that doubles, because each costs a thread.
     */
    void reconnect(long id) {
        Pool pool = pools.get(id);
        if (pool != null && (pool.worked || System.nanoTime() - pool.created > pool.patience)) {
            disconnect(id);
            pools.put(id, new Pool(pool.route, pool.worked ? MIN_PATIENCE : Math.min(2 * pool.patience, MAX_PATIENCE)));
        }
    }

    void lookUp(URI endpoint) {
        resolver.refresh(endpoint);
    }

    void close() {
        aborts.keySet().forEach(this::abort);
        pools.keySet().forEach(this::disconnect);
    }

    void disconnect(long id) {
        Pool pool = pools.remove(id);
        if (pool != null) {
            executor.execute(pool::shutdown);
        }
    }

    private HttpRequest request(Effect.Send send) {
        URI endpoint = send.route().endpoint();
        String port = endpoint.getPort() < 0 ? "" : ":" + endpoint.getPort();
        String url = endpoint.getScheme() + "://" + send.route().host() + port + "/v1/LockService/" + send.method();
        HttpRequest.Builder request = HttpRequest.newBuilder();
        if (send.method().equals("Describe") || send.method().equals("List")) {
            url += send.body().entrySet().stream()
                    .map(field -> field.getKey() + "=" + URLEncoder.encode(field.getValue().toString(), UTF_8))
                    .collect(Collectors.joining("&", "?", ""));
        } else {
            request.header("Content-Type", "application/json");
            request.POST(HttpRequest.BodyPublishers.ofString(Json.encode(send.body())));
        }
        if (!send.clusterId().isEmpty()) {
            request.header(CLUSTER_HEADER, send.clusterId());
        }
        if (token != null) {
            request.header("Authorization", "Bearer " + bearerToken()); // H14
        }
        if (!send.route().host().equals(endpoint.getHost())) {
            try {
                request.header("Host", endpoint.getRawAuthority());
            } catch (IllegalArgumentException e) {
                // The JDK restricts this header by default. Only a proxy that routes by it needs the name.
            }
        }
        return request.uri(URI.create(url)).build();
    }

    private String bearerToken() {
        String value;
        try {
            value = token.get().strip();
        } catch (RuntimeException e) {
            throw new DeniedException("cannot get the bearer token: " + e, "");
        }
        if (!value.chars().allMatch(c -> c >= ' ' && c <= '~')) { // the JDK would quote it in an exception
            throw new DeniedException("the bearer token must be printable ASCII", "");
        }
        return value;
    }

    /**
     * Reports a response from its body's subscriber. The future of sendAsync completes in the common ForkJoinPool,
     * where the application's tasks could delay a renewal.
     */
    private HttpResponse.BodySubscriber<Void> read(Effect.Send send, Pool pool, HttpResponse.ResponseInfo info) {
        if (info.statusCode() == 200) {
            pool.worked = true;
        }
        ByteArrayOutputStream body = new ByteArrayOutputStream();
        return HttpResponse.BodySubscribers.ofByteArrayConsumer(chunk -> {
            if (body.size() > MAX_RESPONSE_BYTES) {
                throw new IllegalStateException("the response exceeds " + MAX_RESPONSE_BYTES + " bytes");
            } else if (chunk.isPresent()) {
                body.writeBytes(chunk.get());
                return;
            }
            String text = body.toString(UTF_8);
            Json json;
            try {
                json = Json.parse(text);
            } catch (IllegalArgumentException e) {
                String start = text.substring(0, Math.min(text.length(), 100)).strip();
                fail(send, new UnavailableException(send.route() + " is not a gateway's HTTP port: status "
                        + info.statusCode() + ": " + start));
                return;
            }
            aborts.remove(send.id());
            String cluster = info.headers().firstValue(CLUSTER_HEADER).orElse("");
            engine.run(core -> core.onResponse(send.id(), info.statusCode(), cluster, json));
        });
    }

    private <T> T fail(Effect.Send send, Throwable error) {
        Throwable cause = error instanceof CompletionException ? error.getCause() : error;
        MortiseException failure = cause instanceof MortiseException known
                ? known
                : new UnavailableException(send.method() + " at " + send.route() + ": " + explain(cause));
        if (failure != cause) {
            failure.initCause(cause);
        }
        aborts.remove(send.id());
        if (cause instanceof HttpTimeoutException) {
            engine.run(core -> core.onTimeout(send.id()));
        } else {
            engine.run(core -> core.onFailure(send.id(), failure));
        }
        return null;
    }

    /** Describes a failure by its root cause too, because the JDK's own exceptions often have no message. */
    private static String explain(Throwable error) {
        Throwable root = Stream.iterate(error, Objects::nonNull, Throwable::getCause)
                .limit(16) // causes can form a cycle
                .reduce(error, (outer, inner) -> inner);
        if (root instanceof UnresolvedAddressException) {
            return "unknown host";
        } else if (error instanceof ConnectException && root.getMessage() == null) {
            return "connection refused or host unreachable";
        }
        boolean included = root == error || root.getMessage() != null && error.toString().contains(root.getMessage());
        return included ? error.toString() : error + ": " + root;
    }

    /** Connections to one gateway. An HttpClient cannot close its idle ones, so the pool is replaced instead. */
    private final class Pool {
        final long created = System.nanoTime();
        final long patience;
        volatile boolean worked;
        private final ReentrantLock lock = new ReentrantLock();
        private final Route route;
        private HttpClient client;

        Pool(Route route, long patience) {
            this.route = route;
            this.patience = patience;
        }

        HttpClient client() {
            lock.lock();
            try {
                if (client == null) {
                    String host = route.endpoint().getHost();
                    client = HttpClient.newBuilder()
                            .version(HttpClient.Version.HTTP_1_1) // a request can then be aborted with its connection
                            .proxy(HttpClient.Builder.NO_PROXY)
                            .connectTimeout(Duration.ofSeconds(30))
                            .executor(executor)
                            .sslContext(tls.contextFor(host))
                            .sslParameters(Tls.parametersFor(host))
                            .build();
                }
                return client;
            } finally {
                lock.unlock();
            }
        }

        /** Frees the client once its requests have ended. Before Java 21, only the garbage collector can. */
        void shutdown() {
            lock.lock();
            try {
                if (client != null) {
                    HttpClient.class.getMethod("shutdown").invoke(client);
                }
            } catch (ReflectiveOperationException e) {
                // Java 17 to 20
            } finally {
                client = null;
                lock.unlock();
            }
        }
    }
}
