package io.github.mortiselock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Tests the bytes that the client exchanges with a proxy. The host names are in src/test/hosts. */
@Timeout(300)
class ProxyTest {
    private static final String OK = "HTTP/1.1 200 OK\nmortise-cluster-id: c\n";
    private static final String BODY = "{\"version\":\"v\"}";
    private static final String SIZED_BODY = "Content-Length: 15\n\n" + BODY;

    private final ServerSocket server = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"));
    private final CompletableFuture<List<String>> firstRequest = new CompletableFuture<>();
    private volatile String response = OK + SIZED_BODY;

    ProxyTest() throws IOException {
        new Thread(this::serve).start();
    }

    /** Closes each connection after one response, also if the client expects to reuse it. */
    private void serve() {
        while (!server.isClosed()) {
            try (Socket socket = server.accept()) {
                BufferedReader in = new BufferedReader(new InputStreamReader(socket.getInputStream(), UTF_8));
                firstRequest.complete(in.lines().takeWhile(line -> !line.isEmpty()).toList());
                socket.getOutputStream().write(response.replace("\n", "\r\n").getBytes(UTF_8));
            } catch (IOException | RuntimeException e) {
                // The client has aborted a request, or the test has ended.
            }
        }
    }

    @AfterEach
    void stop() throws IOException {
        server.close();
    }

    private ClientBuilder builder(String url) {
        String endpoint = url.replace("PORT", Integer.toString(server.getLocalPort()));
        return MortiseClient.builder().endpoints(endpoint).requestTimeout(ServerTest.MINUTE);
    }

    @ParameterizedTest
    @CsvSource({
        "HTTP://127.0.0.1:PORT/locks, 127.0.0.1, /locks",
        "http://localhost:PORT/a%20b/c/, localhost, /a%20b/c",
        "http://lock_proxy:PORT, lock_proxy, ''",
        "http://proxy.test.:PORT/, proxy.test., ''",
        "http://[::ffff:7f00:1]:PORT, [::ffff:7f00:1], ''",
        "http://balancer.test:PORT, balancer.test, ''", // only its second address works
    })
    void requestHasTheConfiguredHostAndPrefix(String url, String host, String prefix) throws Exception {
        try (MortiseClient client = builder(url).build()) {
            client.describe("job");
        }
        List<String> lines = firstRequest.get();
        assertTrue(lines.get(0).startsWith("GET " + prefix + "/v1/LockService/Describe?"), lines.get(0));
        assertTrue(lines.contains("Host: " + host + ":" + server.getLocalPort()), lines.toString());
        assertTrue(lines.contains("Accept-Encoding: identity"), lines.toString());
    }

    @Test
    void acceptsEveryFormOfAResponse() throws Exception {
        try (MortiseClient client = builder("http://127.0.0.1:PORT").build()) {
            for (String form : List.of(
                    OK + "CONTENT-TYPE: application/json; charset=utf-8\n" + SIZED_BODY,
                    OK + "Transfer-Encoding: chunked\n\nF;a=b\n" + BODY + "\n0\nServer-Timing: x\n\n",
                    OK + "Connection: close\n\n" + BODY,
                    OK.replace("1.1", "1.0") + "\n" + BODY,
                    "HTTP/1.1 100 Continue\n\nHTTP/1.1 103 Early Hints\nLink: </a>\n\n" + OK + SIZED_BODY,
                    OK + "Via: 1.1 proxy\n".repeat(200) + "Set-Cookie: " + "x".repeat(70_000) + "\n" + SIZED_BODY)) {
                response = form;
                assertEquals("v", client.describe("job").version());
            }
        }
    }

    @ParameterizedTest
    @CsvSource({
        "502, <html>Bad Gateway</html>",
        "503, {\"message\":\"no upstream\"}",
        "403, {\"error\":{\"code\":\"Blocked\"}}",
        "307, moved",
    })
    void errorPageIsTransientAndQuoted(int status, String page) throws Exception {
        response = "HTTP/1.1 " + status + " Status\nLocation: http://127.0.0.1:1/\nConnection: close\n\n" + page;
        try (MortiseClient client = builder("http://127.0.0.1:PORT").requestTimeout(Duration.ofMillis(100)).build()) {
            String message;
            do {
                message = assertThrows(UnavailableException.class, () -> client.describe("job")).getMessage();
            } while (message.contains("timed out")); // as on a starved machine
            assertTrue(message.contains(status + ": " + page), message);
        }
    }

    @Test
    void tokenGoesOverPlaintextOnlyWithTheOption() throws Exception {
        ClientBuilder builder = builder("http://balancer.test:PORT").token("secret");
        String refusal = assertThrows(IllegalArgumentException.class, builder::build).getMessage();
        assertTrue(refusal.contains("allowPlaintextToken"), refusal);
        try (MortiseClient client = builder.allowPlaintextToken(true).build()) {
            client.describe("job");
        }
        assertTrue(firstRequest.get().contains("Authorization: Bearer secret"));
    }
}
