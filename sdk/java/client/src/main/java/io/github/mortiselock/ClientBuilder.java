package io.github.mortiselock;

import io.github.mortiselock.core.Core;
import io.github.mortiselock.core.Route;
import io.github.mortiselock.http.Engine;
import io.github.mortiselock.http.Tls;
import io.github.mortiselock.http.Tokens;
import java.io.IOException;
import java.net.InetAddress;
import java.net.URI;
import java.net.UnknownHostException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import java.util.function.Supplier;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.net.ssl.SSLContext;

/** The settings of a {@link MortiseClient}. A later call replaces an earlier one. It is not thread-safe. */
public final class ClientBuilder {
    private static final List<String> PROXY_VARIABLES =
            List.of("HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy");
    private static final List<String> PROXY_PROPERTIES = List.of("https.proxyHost", "http.proxyHost");
    private static final String LOOPBACK = "(?i)localhost|127(\\.(1?\\d?\\d|2[0-4]\\d|25[0-5])){3}|\\[::1]";
    /** URI cannot parse a host with an underscore. The path excludes trailing slashes. */
    private static final Pattern ENDPOINT = Pattern.compile(
            "(?i)(?<scheme>https?)://(?<host>[\\w.-]+|\\[[^\\]]+])(:(?<port>\\d{1,5}))?(?<path>(/[^/]+)*)/*");

    private List<String> endpoints;
    private String name;
    private String clusterId = "";
    private Duration ttl = Duration.ofSeconds(10);
    private Duration requestTimeout = Duration.ofSeconds(10);
    private long maxSuspend;
    private final List<Hook> hooks = new ArrayList<>();
    private Supplier<String> token;
    private boolean allowPlaintextToken;
    private SSLContext sslContext;
    private Path caFile;
    private Path certFile;
    private Path keyFile;

    ClientBuilder() {}

    /**
     * Applies those of these environment variables that are set: {@code MORTISE_HTTP_ENDPOINTS} (URLs, separated by
     * commas), {@code MORTISE_CA_FILE}, {@code MORTISE_CERT_FILE}, {@code MORTISE_KEY_FILE},
     * {@code MORTISE_CLUSTER_ID}, {@code MORTISE_ALLOW_PLAINTEXT_TOKEN} (true or false), and
     * {@code MORTISE_AUTH_TOKEN_FILE} or else {@code MORTISE_AUTH_TOKEN}.
     */
    public ClientBuilder fromEnv() {
        return fromEnv(System.getenv());
    }

    ClientBuilder fromEnv(Map<String, String> variables) {
        BiConsumer<String, Consumer<String>> env = (suffix, set) -> {
            String value = variables.getOrDefault("MORTISE_" + suffix, "").strip();
            if (!value.isEmpty()) {
                set.accept(value);
            }
        };
        env.accept("HTTP_ENDPOINTS", value -> endpoints(value.split("[,\\s]+")));
        env.accept("CA_FILE", value -> caFile = Path.of(value));
        env.accept("CERT_FILE", value -> certFile = Path.of(value));
        env.accept("KEY_FILE", value -> keyFile = Path.of(value));
        env.accept("CLUSTER_ID", this::clusterId);
        env.accept("AUTH_TOKEN", this::token);
        env.accept("AUTH_TOKEN_FILE", value -> tokenFile(Path.of(value)));
        env.accept("ALLOW_PLAINTEXT_TOKEN",
                value -> allowPlaintextToken(Arguments.bool("MORTISE_ALLOW_PLAINTEXT_TOKEN", value)));
        return this;
    }

    /**
     * Sets the URLs of the gateways' HTTP ports, such as {@code https://gw1:7421}, or {@code http://proxy/locks} behind
     * a proxy. Every address of a host counts as a gateway. The default is port 7421 of 127.0.0.1.
     */
    public ClientBuilder endpoints(String... urls) {
        endpoints = Arrays.stream(urls).map(String::strip).filter(url -> !url.isEmpty()).toList();
        return this;
    }

    /** Sets the name that admins and waiters see. The default is "hostname/pid". */
    public ClientBuilder name(String name) {
        this.name = Arguments.text("name", name);
        return this;
    }

    /**
     * Sets the lease of strict locks, 1 second to 10 minutes; the default is 10 seconds. A crashed client's locks stay
     * held for about this long, and a pause of more than 60% of it, such as a garbage collection, can lose them.
     */
    public ClientBuilder ttl(Duration ttl) {
        long millis = Arguments.millis("ttl", ttl);
        Arguments.require(millis >= 1000 && millis <= 600_000, "ttl must be 1 second to 10 minutes", ttl);
        this.ttl = Duration.ofMillis(millis);
        return this;
    }

    /** Sets how long a call that does not wait for a lock is retried. The default is 10 seconds. */
    public ClientBuilder requestTimeout(Duration timeout) {
        requestTimeout = Duration.ofNanos(Arguments.positiveNanos("requestTimeout", timeout));
        return this;
    }

    /** Adds a hook, which observes every acquire and its grant. Several hooks are called in the order of addition. */
    public ClientBuilder hook(Hook hook) {
        hooks.add(Objects.requireNonNull(hook, "hook"));
        return this;
    }

    /** Sets the default of {@link LockOptions#withMaxSuspend} for strict locks, which is otherwise zero. */
    public ClientBuilder maxSuspend(Duration maxSuspend) {
        this.maxSuspend = Arguments.maxSuspend(maxSuspend);
        return this;
    }

    /** Sets the expected cluster. The default is the first one that responds. */
    public ClientBuilder clusterId(String id) {
        clusterId = Objects.requireNonNull(id, "id").strip().toLowerCase(Locale.ROOT);
        return this;
    }

    /**
     * Allows a bearer token with http endpoints beyond loopback. Anyone who can read the traffic can then use the
     * token, so enable this only where something else, such as a service mesh, encrypts it. The default is false.
     */
    public ClientBuilder allowPlaintextToken(boolean allow) {
        allowPlaintextToken = allow;
        return this;
    }

    /** Sets a bearer token. Without {@link #allowPlaintextToken}, it is sent only over TLS or to loopback. */
    public ClientBuilder token(String token) {
        Objects.requireNonNull(token, "token");
        return token(() -> token);
    }

    /** Sets a thread-safe source of bearer tokens, which is called for every new connection and before a JWT expires. */
    public ClientBuilder token(Supplier<String> source) {
        token = Objects.requireNonNull(source, "source");
        return this;
    }

    /** Sets a file with a bearer token, which is read for every new connection and before a JWT expires. */
    public ClientBuilder tokenFile(Path file) {
        return token(Tokens.fromFile(Objects.requireNonNull(file, "file")));
    }

    /** Sets a PEM file of the CAs to trust, which is read for every new connection. The default is the JVM's CAs. */
    public ClientBuilder caFile(Path file) {
        caFile = Objects.requireNonNull(file, "file");
        return this;
    }

    /** Sets the PEM files of a client certificate and its unencrypted key, which are read for every new connection. */
    public ClientBuilder certificate(Path certFile, Path keyFile) {
        this.certFile = Objects.requireNonNull(certFile, "certFile");
        this.keyFile = Objects.requireNonNull(keyFile, "keyFile");
        return this;
    }

    /** Sets the trust and key material, as an alternative to PEM files. */
    public ClientBuilder sslContext(SSLContext context) {
        sslContext = Objects.requireNonNull(context, "context");
        return this;
    }

    /**
     * Returns a client, which has not connected yet.
     *
     * @throws IllegalArgumentException if the settings are inconsistent, or a TLS file cannot be loaded
     */
    public MortiseClient build() {
        boolean files = caFile != null || certFile != null;
        Arguments.require((certFile == null) == (keyFile == null), "a certificate and its key must both be set",
                certFile + " and " + keyFile);
        Arguments.require(!files || sslContext == null, "an SSLContext excludes PEM files", sslContext);
        boolean tls = files || sslContext != null;
        List<String> urls = endpoints != null ? endpoints : List.of((tls ? "https" : "http") + "://127.0.0.1:7421");
        Arguments.require(!urls.isEmpty(), "endpoints must have at least one URL", urls);
        List<Route> routes = new ArrayList<>(urls.stream().map(url -> route(url, tls)).distinct().toList());
        Collections.shuffle(routes);
        Core.Config config = new Core.Config(
                List.copyOf(routes), clusterId, name != null ? name : defaultName(), ttl.toNanos(),
                requestTimeout.toNanos(), ignoredProxy(routes));
        Engine engine = new Engine(config, new Tls(sslContext, caFile, certFile, keyFile), token);
        Observer observer = new Observer(hooks, task -> engine.thread("mortise-hook", task));
        return new MortiseClient(engine, requestTimeout.toNanos(), maxSuspend, observer);
    }

    /** Returns the setting that names a proxy, or "" if none does or all endpoints are on loopback. */
    private static String ignoredProxy(List<Route> routes) {
        if (routes.stream().allMatch(route -> route.host().matches(LOOPBACK))) {
            return "";
        }
        for (String variable : PROXY_VARIABLES) {
            if (!System.getenv().getOrDefault(variable, "").isEmpty()) {
                return variable;
            }
        }
        for (String property : PROXY_PROPERTIES) {
            if (!System.getProperty(property, "").isEmpty()) {
                return property;
            }
        }
        return "";
    }

    private Route route(String url, boolean tls) {
        Arguments.require(!url.matches(".*[@?#].*"), "an endpoint must have no userinfo, query or fragment",
                url.replaceAll("(?<=//).*(?=@)|(?<=[?#]).*", "...")); // they may hold a secret
        String rule = "an endpoint must be a URL such as http://127.0.0.1:7421";
        Matcher parts = ENDPOINT.matcher(url);
        Arguments.require(parts.matches(), rule, url);
        String scheme = parts.group("scheme").toLowerCase(Locale.ROOT);
        String host = parts.group("host");
        int defaultPort = scheme.equals("https") ? 443 : 80;
        int port = parts.group("port") == null ? defaultPort : Integer.parseInt(parts.group("port"));
        Arguments.require(port <= 65535, rule, url);
        if (scheme.equals("https")) {
            Arguments.require(!host.contains("_"), "the JDK cannot verify a host name with an underscore", url);
        } else {
            Arguments.require(!tls, "TLS settings require an https endpoint", url);
            Arguments.require(token == null || allowPlaintextToken || host.matches(LOOPBACK),
                    "a bearer token requires an endpoint that is https or on loopback, or the option "
                            + "allowPlaintextToken (MORTISE_ALLOW_PLAINTEXT_TOKEN)", url);
        }
        URI uri = URI.create(scheme + "://" + host + (port == defaultPort ? "" : ":" + port) + parts.group("path"));
        return new Route(URI.create(uri.toASCIIString()), host);
    }

    private static String defaultName() {
        String host;
        try {
            host = Files.readString(Path.of("/proc/sys/kernel/hostname")).strip(); // getLocalHost would wait for DNS
        } catch (IOException notLinux) {
            try {
                host = InetAddress.getLocalHost().getHostName();
            } catch (UnknownHostException e) {
                host = "unknown";
            }
        }
        return host + "/" + ProcessHandle.current().pid();
    }
}
