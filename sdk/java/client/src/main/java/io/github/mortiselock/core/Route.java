package io.github.mortiselock.core;

import java.net.URI;

/** A way to reach a gateway: an endpoint, and either its host or one of that host's addresses, as in a URL. */
public record Route(URI endpoint, String host) {
    /** Returns the host of an endpoint. URI.getHost does not accept a name with an underscore. */
    public static String hostOf(URI endpoint) {
        String authority = endpoint.getRawAuthority();
        int colon = authority.lastIndexOf(':');
        return colon < 0 || authority.endsWith("]") ? authority : authority.substring(0, colon);
    }

    /** Reports whether this route has a host name, and the other one has an address of that name. */
    boolean resolvesTo(Route other) {
        return host.equals(hostOf(endpoint)) && endpoint.equals(other.endpoint) && !host.equals(other.host);
    }

    @Override
    public String toString() {
        return host.equals(hostOf(endpoint)) ? endpoint.toString() : endpoint + " (" + host + ")";
    }
}
