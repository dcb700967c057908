package io.github.mortiselock.http;

import java.net.ConnectException;
import javax.net.ssl.SSLException;

/** What to tell the user after the usual mistakes in a client's settings. The other SDKs use the same words. */
final class Remedies {
    static final String TLS_HINT = "if the endpoint uses TLS, use https and set the CA file (MORTISE_CA_FILE)";
    static final String PORT_HINT =
            "check that the endpoint is a gateway's HTTP port (7421 by default) and not its gRPC port; " + TLS_HINT;

    private Remedies() {}

    /** Returns the likely remedy for a failed connection, or null. Only the text tells the failures of TLS apart. */
    static String of(Throwable error) {
        String text = error instanceof SSLException ? error.toString() : "";
        if (error instanceof ConnectException) {
            return "check the endpoints (MORTISE_HTTP_ENDPOINTS), or start a local cluster with \"mortise dev\"";
        } else if (text.matches("(?is).*(unrecognized SSL message|plaintext connection).*")) {
            return "the endpoint does not use TLS; use http, and omit the TLS settings";
        } else if (text.matches("(?s).*No (subject alternative|name matching).*")) {
            return "use a host name of the gateway's certificate in the endpoint";
        } else if (text.matches("(?s).*(PKIX path building|trust anchors|signature check failed).*")) {
            return "set the CA file (MORTISE_CA_FILE) to the CA that issued the gateway's certificate";
        }
        return null;
    }
}
