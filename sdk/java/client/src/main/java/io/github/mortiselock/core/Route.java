package io.github.mortiselock.core;

import java.net.URI;

/** A way to reach a gateway: an endpoint, and either its host or one of that host's addresses, as in a URL. */
public record Route(URI endpoint, String host) {
    /** Reports whether this route has a host name, and the other one has an address of that name. */
    boolean resolvesTo(Route other) {
        return host.equals(endpoint.getHost()) && endpoint.equals(other.endpoint) && !host.equals(other.host);
    }

    @Override
    public String toString() {
        return host.equals(endpoint.getHost()) ? endpoint.toString() : endpoint + " (" + host + ")";
    }
}
