package io.github.mortiselock.http;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.mortiselock.DeniedException;
import io.github.mortiselock.MortiseException;
import io.github.mortiselock.UnavailableException;
import io.github.mortiselock.core.Effect;
import io.github.mortiselock.core.Json;
import io.github.mortiselock.core.Route;
import java.net.URI;
import java.net.URLEncoder;
import java.net.UnknownHostException;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.hc.core5.http.ContentType;
import org.apache.hc.core5.http.Header;
import org.apache.hc.core5.http.HttpRequest;
import org.apache.hc.core5.http.HttpResponse;
import org.apache.hc.core5.http.Message;
import org.apache.hc.core5.http.message.BasicHttpRequest;
import org.apache.hc.core5.http.nio.AsyncEntityProducer;
import org.apache.hc.core5.http.nio.AsyncRequestProducer;
import org.apache.hc.core5.http.nio.entity.BasicAsyncEntityProducer;
import org.apache.hc.core5.http.nio.support.BasicRequestProducer;

/** Performs the core's requests. Its methods do not block. */
final class Network {
    private static final String CLUSTER_HEADER = "Mortise-Cluster-Id";
    private static final int MAX_QUOTED_CHARS = 200;
    private static final long MIN_POOL_AGE = TimeUnit.SECONDS.toNanos(2);

    private final Engine engine;
    private final Executor executor;
    private final Tls tls;
    private final Supplier<String> token;
    private final Resolver resolver;
    private final Map<Long, Pool> pools = new ConcurrentHashMap<>();
    private final Map<Long, CompletableFuture<?>> responses = new ConcurrentHashMap<>(); // pending, by ID

    Network(Engine engine, Executor executor, List<Route> routes, Tls tls, Supplier<String> token) {
        this.engine = engine;
        this.executor = executor;
        this.tls = tls;
        this.token = token;
        resolver = new Resolver(engine, executor, routes);
    }

    void send(Effect.Send send) {
        resolver.start();
        Pool pool = pools.computeIfAbsent(send.pool(), id -> new Pool(send.route(), resolver, tls, executor));
        CompletableFuture<Message<HttpResponse, String>> response = pool.newResponse();
        responses.put(send.id(), response);
        response.whenComplete((message, error) -> {
            if (error == null) {
                report(send, message);
            } else if (!response.isCancelled()) {
                fail(send, error);
            }
            responses.remove(send.id(), response);
        });
        try {
            executor.execute(() -> {
                try {
                    pool.send(request(send), response);
                } catch (UnknownHostException | RuntimeException | Error e) {
                    response.completeExceptionally(e);
                }
            });
        } catch (OutOfMemoryError e) {
            response.cancel(false); // the engine repeats the effect
            throw e;
        }
    }

    void abort(long id) {
        CompletableFuture<?> response = responses.get(id);
        if (response != null) {
            executor.execute(() -> response.cancel(false));
            responses.remove(id);
        }
    }

    /**
     * Replaces a pool, because its thread may have stopped, as it does after an OutOfMemoryError. A young pool only
     * replaces its connections, so that a burst of failures does not start a thread for each.
     */
    void reconnect(long id) {
        Pool pool = pools.get(id);
        if (pool != null && System.nanoTime() - pool.created < MIN_POOL_AGE) {
            pool.reconnect();
        } else {
            disconnect(id);
        }
    }

    void lookUp(URI endpoint) {
        resolver.refresh(endpoint);
    }

    void close() {
        responses.keySet().forEach(this::abort);
        pools.keySet().forEach(this::disconnect);
    }

    void disconnect(long id) {
        Pool pool = pools.remove(id);
        if (pool != null) {
            pool.close();
        }
    }

    private AsyncRequestProducer request(Effect.Send send) {
        URI endpoint = send.route().endpoint();
        String path = endpoint.getRawPath() + "/v1/LockService/" + send.method();
        AsyncEntityProducer body = null;
        if (send.method().equals("Describe") || send.method().equals("List")) {
            path += send.body().entrySet().stream()
                    .map(field -> field.getKey() + "=" + URLEncoder.encode(field.getValue().toString(), UTF_8))
                    .collect(Collectors.joining("&", "?", ""));
        } else {
            body = new BasicAsyncEntityProducer(Json.encode(send.body()).getBytes(UTF_8), ContentType.APPLICATION_JSON);
        }
        HttpRequest request = new BasicHttpRequest(body == null ? "GET" : "POST", null, null, path);
        request.addHeader("Host", endpoint.getRawAuthority());
        request.addHeader("User-Agent", "mortise-java");
        request.addHeader("Accept-Encoding", "identity");
        if (!send.clusterId().isEmpty()) {
            request.addHeader(CLUSTER_HEADER, send.clusterId());
        }
        if (token != null) {
            request.addHeader("Authorization", "Bearer " + bearerToken()); // H14
        }
        return new BasicRequestProducer(request, body);
    }

    private String bearerToken() {
        String value;
        try {
            value = token.get().strip();
        } catch (RuntimeException e) {
            throw new DeniedException("cannot get the bearer token: " + e, "");
        }
        if (!value.chars().allMatch(c -> c >= ' ' && c <= '~')) {
            throw new DeniedException("the bearer token must be printable ASCII", "");
        }
        return value;
    }

    private void report(Effect.Send send, Message<HttpResponse, String> response) {
        int status = response.getHead().getCode();
        String text = Objects.requireNonNullElse(response.getBody(), "");
        Header header = response.getHead().getFirstHeader(CLUSTER_HEADER);
        String cluster = header == null ? "" : header.getValue();
        Json json = gatewayBody(status, cluster, text);
        if (json != null) {
            engine.run(core -> core.onResponse(send.id(), status, cluster, json));
            return;
        }
        String start = text.substring(0, Math.min(text.length(), MAX_QUOTED_CHARS)).replaceAll("\\p{Cntrl}+", " ");
        fail(send, new UnavailableException(
                "the response from " + send.route() + " is not a gateway's: status " + status + ": " + start.strip()));
    }

    /** Parses a body, or returns null if it is not from a gateway, such as the error page of a proxy. */
    private static Json gatewayBody(int status, String cluster, String text) {
        try {
            Json json = Json.parse(text);
            Json error = json.object("error");
            // The JSON errors of some proxies have a code too, but neither a reason nor a cluster ID.
            boolean marked = !cluster.isEmpty() || !error.string("reason").isEmpty();
            return marked && (status == 200 || !error.string("code").isEmpty()) ? json : null;
        } catch (IllegalArgumentException e) {
            return null;
        }
    }

    private void fail(Effect.Send send, Throwable cause) {
        MortiseException failure = cause instanceof MortiseException known
                ? known
                : new UnavailableException(send.method() + " at " + send.route() + ": " + explain(cause));
        if (failure != cause) {
            failure.initCause(cause);
        }
        engine.run(core -> core.onFailure(send.id(), failure));
    }

    /** Describes a failure by its root cause too, because the outer exception often omits it. */
    private static String explain(Throwable error) {
        Throwable root = Stream.iterate(error, Objects::nonNull, Throwable::getCause)
                .limit(16) // causes can form a cycle
                .reduce(error, (outer, inner) -> inner);
        if (root instanceof UnknownHostException) {
            return "unknown host " + root.getMessage();
        }
        boolean included = root == error || root.getMessage() != null && error.toString().contains(root.getMessage());
        return included ? error.toString() : error + ": " + root;
    }
}
