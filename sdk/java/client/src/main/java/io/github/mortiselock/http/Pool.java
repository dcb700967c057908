package io.github.mortiselock.http;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.github.mortiselock.core.Route;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.URI;
import java.net.UnknownHostException;
import java.nio.ByteBuffer;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.hc.core5.concurrent.FutureCallback;
import org.apache.hc.core5.http.ContentType;
import org.apache.hc.core5.http.HttpHost;
import org.apache.hc.core5.http.HttpResponse;
import org.apache.hc.core5.http.Message;
import org.apache.hc.core5.http.config.Http1Config;
import org.apache.hc.core5.http.impl.DefaultConnectionReuseStrategy;
import org.apache.hc.core5.http.impl.bootstrap.AsyncRequesterBootstrap;
import org.apache.hc.core5.http.impl.bootstrap.HttpAsyncRequester;
import org.apache.hc.core5.http.nio.AsyncClientEndpoint;
import org.apache.hc.core5.http.nio.AsyncRequestProducer;
import org.apache.hc.core5.http.nio.entity.AbstractBinAsyncEntityConsumer;
import org.apache.hc.core5.http.nio.support.BasicResponseConsumer;
import org.apache.hc.core5.http.protocol.DefaultHttpProcessor;
import org.apache.hc.core5.http.protocol.HttpCoreContext;
import org.apache.hc.core5.http.protocol.RequestContent;
import org.apache.hc.core5.io.CloseMode;
import org.apache.hc.core5.reactor.IOReactorConfig;
import org.apache.hc.core5.util.TimeValue;
import org.apache.hc.core5.util.Timeout;

/**
 * HTTP/1.1 connections to one gateway, which share one thread. It is thread-safe, and only {@link #send} blocks.
 *
 * <p>It uses HttpCore because the JDK's client cannot connect to a chosen address of a name and still send that name in
 * the Host header.
 */
final class Pool {
    private static final int MAX_RESPONSE_BYTES = 64 << 20;
    private static final Http1Config HEADER_LIMITS =
            Http1Config.custom().setMaxLineLength(256 << 10).setMaxHeaderCount(1000).build();
    /** Exceeds every timeout of the core, so it ends only idle connections and abandoned dials. */
    private static final Timeout IDLE_TIMEOUT = Timeout.ofSeconds(90);

    final long created = System.nanoTime();

    private final Route route;
    private final Resolver resolver;
    private final Tls tls;
    private final Executor executor;
    private final AtomicInteger references = new AtomicInteger(1); // one until close, and one for each request
    private volatile HttpHost target; // is kept while it works, even if the name has moved
    private volatile boolean suspect; // the idle connections must not be used
    private HttpAsyncRequester requester; // guarded by this

    Pool(Route route, Resolver resolver, Tls tls, Executor executor) {
        this.route = route;
        this.resolver = resolver;
        this.tls = tls;
        this.executor = executor;
    }

    /** Returns the future of a request's response. The pool stays open until it completes. A cancel aborts it. */
    CompletableFuture<Message<HttpResponse, String>> newResponse() {
        CompletableFuture<Message<HttpResponse, String>> response = new CompletableFuture<>();
        response.whenComplete((message, error) -> dereference());
        references.incrementAndGet();
        return response;
    }

    /** Starts a request, and later completes a future from {@link #newResponse}. It may wait for a name server. */
    void send(AsyncRequestProducer request, CompletableFuture<Message<HttpResponse, String>> response)
            throws UnknownHostException {
        HttpHost host = target();
        CompletableFuture<AsyncClientEndpoint> connection = new CompletableFuture<>();
        synchronized (this) {
            if (response.isDone()) {
                return; // the pool may have shut down
            }
            closeSuspectConnections();
            requester().connect(host, IDLE_TIMEOUT, null, completing(connection));
        }
        connection.thenCompose(endpoint -> exchange(endpoint, request, response)).whenComplete((message, error) -> {
            if (error == null) {
                response.complete(message);
            } else {
                response.completeExceptionally(error.getCause()); // unwraps a CompletionException
            }
        });
    }

    private HttpHost target() throws UnknownHostException {
        HttpHost current = target;
        if (current == null) {
            current = hostAt(resolver.addressOf(route));
            target = current;
        }
        return current;
    }

    private HttpHost hostAt(InetAddress address) {
        URI endpoint = route.endpoint();
        int defaultPort = endpoint.getScheme().equals("https") ? 443 : 80;
        String name = Route.hostOf(endpoint);
        String port = endpoint.getRawAuthority().substring(name.length());
        // Certificates and SNI have neither the brackets of an IPv6 address nor a trailing dot.
        return new HttpHost(endpoint.getScheme(), address, name.replaceAll("^\\[|[\\].]$", ""),
                port.isEmpty() ? defaultPort : Integer.parseInt(port.substring(1)));
    }

    /** Frees the connection before the result is known, so that a request that follows from it need not dial. */
    private static CompletableFuture<Message<HttpResponse, String>> exchange(
            AsyncClientEndpoint endpoint, AsyncRequestProducer request, CompletableFuture<?> response) {
        CompletableFuture<Message<HttpResponse, String>> received = new CompletableFuture<>();
        response.whenComplete((message, error) -> endpoint.releaseAndDiscard()); // no effect after releaseAndReuse
        HttpCoreContext context = HttpCoreContext.create();
        if (!response.isDone()) {
            endpoint.execute(request, new BasicResponseConsumer<>(new Body()), context, completing(received));
        }
        return received.thenApply(message -> {
            if (DefaultConnectionReuseStrategy.INSTANCE.keepAlive(null, message.getHead(), context)) {
                endpoint.releaseAndReuse();
            }
            return message;
        });
    }

    private HttpAsyncRequester requester() {
        if (requester == null) {
            requester = AsyncRequesterBootstrap.bootstrap()
                    .setIOReactorConfig(IOReactorConfig.custom().setIoThreadCount(1).build())
                    .setHttp1Config(HEADER_LIMITS)
                    .setHttpProcessor(new DefaultHttpProcessor(new RequestContent()))
                    .setMaxTotal(Integer.MAX_VALUE)
                    .setDefaultMaxPerRoute(Integer.MAX_VALUE)
                    .setTlsStrategy(tls.strategy())
                    .create();
            requester.start();
        }
        return requester;
    }

    /** Makes later requests use new connections, to the current address of the route. */
    void reconnect() {
        target = null;
        suspect = true;
        executor.execute(this::closeSuspectConnections);
    }

    private synchronized void closeSuspectConnections() {
        if (suspect && requester != null) {
            suspect = false;
            requester.closeIdle(TimeValue.ZERO_MILLISECONDS);
        }
    }

    /** Closes the idle connections, and frees the pool once its requests have ended. Call it once. */
    void close() {
        dereference();
        reconnect();
    }

    private void dereference() {
        if (references.decrementAndGet() == 0) {
            executor.execute(this::shutDown);
        }
    }

    private synchronized void shutDown() {
        if (requester != null) {
            requester.close(CloseMode.IMMEDIATE);
            requester = null;
        }
    }

    private static <T> FutureCallback<T> completing(CompletableFuture<T> future) {
        return new FutureCallback<>() {
            @Override
            public void completed(T result) {
                future.complete(result);
            }

            @Override
            public void failed(Exception error) {
                future.completeExceptionally(error);
            }

            @Override
            public void cancelled() {
                failed(new IOException("the connection was closed"));
            }
        };
    }

    /** Reads a body of limited size as UTF-8. */
    private static final class Body extends AbstractBinAsyncEntityConsumer<String> {
        private final ByteArrayOutputStream bytes = new ByteArrayOutputStream();

        @Override
        protected void streamStart(ContentType type) {}

        @Override
        protected int capacityIncrement() {
            return Integer.MAX_VALUE;
        }

        @Override
        protected void data(ByteBuffer source, boolean last) throws IOException {
            if (bytes.size() + source.remaining() > MAX_RESPONSE_BYTES) {
                throw new IOException("the response exceeds " + MAX_RESPONSE_BYTES + " bytes");
            }
            byte[] chunk = new byte[source.remaining()];
            source.get(chunk);
            bytes.write(chunk);
        }

        @Override
        protected String generateContent() {
            return bytes.toString(UTF_8);
        }

        @Override
        public void releaseResources() {}
    }
}
