package io.github.mortiselock.boot;

import java.time.Duration;
import java.util.List;
import org.springframework.boot.context.properties.ConfigurationProperties;

/**
 * The properties {@code mortise.*}. Spring also binds them from the environment variables that the other SDKs read,
 * such as {@code MORTISE_HTTP_ENDPOINTS}. A property that is not set is null. An unknown one fails the startup, unless
 * it is a system property or an environment variable.
 *
 * @param enabled Whether to define the client and the beans that use it. The default is true.
 * @param httpEndpoints URLs of the gateways' HTTP ports. The default is port 7421 of 127.0.0.1.
 * @param clientName Name that admins and waiters see. The default is "hostname/pid".
 * @param ttl Lease of locks, 1s to 10m. The default is 10s.
 * @param requestTimeout Time for which a call that does not wait for a lock is retried. The default is 10s.
 * @param connectTimeout Time for which the startup waits for a gateway, or 0 not to connect. The default is 10s.
 * @param clusterId Expected cluster. The default is the first one that responds.
 * @param caFile PEM file of the CAs to trust. The default is the JVM's CAs.
 * @param certFile PEM file of a client certificate.
 * @param keyFile PEM file of that certificate's key.
 * @param authToken Bearer token.
 * @param authTokenFile File with a bearer token, which is read again when needed and replaces auth-token.
 * @param allowPlaintextToken Whether to send the token to http endpoints beyond loopback, as in a service mesh. The
 *     default is false.
 * @param healthLock Name of the lock that the health indicator reads. The default is "health".
 * @param shedlockPrefix Prefix of the lock names of ShedLock. The default is "shedlock/".
 * @param lockRegistryPrefix Prefix of the lock names of the LockRegistry. The default is "spring/".
 * @param lockRegistryTimeToLive Time for which a lock of the LockRegistry excludes others despite any fault, up to 7d.
 *     The default is 10s.
 */
@ConfigurationProperties(prefix = "mortise", ignoreUnknownFields = false)
public record MortiseProperties(
        Boolean enabled,
        List<String> httpEndpoints,
        String clientName,
        Duration ttl,
        Duration requestTimeout,
        Duration connectTimeout,
        String clusterId,
        String caFile,
        String certFile,
        String keyFile,
        String authToken,
        String authTokenFile,
        Boolean allowPlaintextToken,
        String healthLock,
        String shedlockPrefix,
        String lockRegistryPrefix,
        Duration lockRegistryTimeToLive) {
    /** Omits the token. */
    @Override
    public String toString() {
        return "MortiseProperties[httpEndpoints=" + httpEndpoints + "]";
    }
}
