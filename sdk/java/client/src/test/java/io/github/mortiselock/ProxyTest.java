package io.github.mortiselock;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.core.Json;
import java.io.BufferedOutputStream;
import java.io.BufferedReader;
import java.io.DataInputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.security.MessageDigest;
import java.time.Duration;
import java.util.Base64;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.java_websocket.drafts.Draft_6455;
import org.java_websocket.framing.Framedata;
import org.java_websocket.framing.PongFrame;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Tests the bytes that the client exchanges with a proxy. The host names are in src/test/hosts. */
@Timeout(300)
class ProxyTest {
    private static final String UPGRADE = "HTTP/1.1 101 Switching Protocols\nupgrade: WebSocket\nconnection: upgrade\n"
            + "sec-websocket-accept: ACCEPT\nmortise-cluster-id: c\n";
    private static final String VERSION = "é".repeat(50);

    private final ServerSocket server = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"));
    private final CompletableFuture<List<String>> firstRequest = new CompletableFuture<>();
    private volatile String response = UPGRADE + "\n";
    private volatile String onlyMessage = ""; // if set, it follows the upgrade, and no request gets a reply

    ProxyTest() throws IOException {
        new Thread(this::serve).start();
    }

    /** Closes each connection after one response, also if the client expects to reuse it. */
    private void serve() {
        while (!server.isClosed()) {
            try (Socket socket = server.accept()) {
                BufferedReader in = new BufferedReader(new InputStreamReader(socket.getInputStream(), UTF_8));
                List<String> request = in.lines().takeWhile(line -> !line.isEmpty()).toList();
                firstRequest.complete(request);
                String head = response.replace("ACCEPT", accept(request)).replace("\n", "\r\n");
                socket.getOutputStream().write(head.getBytes(UTF_8));
                if (!onlyMessage.isEmpty()) {
                    socket.getOutputStream().write(new byte[] {(byte) 0x81, (byte) onlyMessage.length()});
                    socket.getOutputStream().write(onlyMessage.getBytes(UTF_8));
                    socket.getInputStream().transferTo(OutputStream.nullOutputStream());
                } else if (head.contains(" 101 ")) {
                    reply(socket);
                }
            } catch (Exception e) {
                // The client has aborted a request, or the test has ended.
            }
        }
    }

    private static String accept(List<String> request) throws Exception {
        String key = request.stream().filter(line -> line.startsWith("Sec-WebSocket-Key: ")).findAny().orElseThrow();
        byte[] salted = (key.split(" ")[1] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11").getBytes(UTF_8);
        return Base64.getEncoder().encodeToString(MessageDigest.getInstance("SHA-1").digest(salted));
    }

    /** Replies in two fragments that split a character, awaits a pong between them, and appends a close frame. */
    private static void reply(Socket socket) throws Exception {
        String request = UTF_8.decode(readFrame(socket).getPayloadData()).toString();
        long id = Json.parseList(request).get(0).number("id");
        String text = "[{\"id\":" + id + ",\"status\":200,\"body\":{\"version\":\"" + VERSION + "\"}}]";
        byte[] bytes = text.getBytes(UTF_8);
        int split = text.indexOf(VERSION) + 1;
        OutputStream out = new BufferedOutputStream(socket.getOutputStream());
        out.write(new byte[] {0x01, (byte) split});
        out.write(bytes, 0, split);
        out.write(new byte[] {(byte) 0x89, 0, (byte) 0x80}); // a ping, and half of the next header
        out.flush();
        if (readFrame(socket) instanceof PongFrame) {
            out.write(bytes.length - split);
            out.write(bytes, split, bytes.length - split);
            out.write(new byte[] {(byte) 0x88, 0});
            out.flush();
        }
    }

    private static Framedata readFrame(Socket socket) throws Exception {
        Draft_6455 codec = new Draft_6455();
        DataInputStream in = new DataInputStream(socket.getInputStream());
        List<Framedata> frames = List.of();
        while (frames.isEmpty()) {
            frames = codec.translateFrame(ByteBuffer.wrap(new byte[] {in.readByte()}));
        }
        return frames.get(0);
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
        assertTrue(lines.get(0).startsWith("GET " + prefix + "/v1/socket "), lines.get(0));
        assertTrue(lines.contains("Host: " + host + ":" + server.getLocalPort()), lines.toString());
        assertTrue(lines.contains("Accept-Encoding: identity"), lines.toString());
    }

    @Test
    void acceptsEveryFormOfAnUpgrade() throws Exception {
        try (MortiseClient client = builder("http://127.0.0.1:PORT").build()) {
            for (String form : List.of(
                    UPGRADE,
                    "HTTP/1.1 100 Continue\n\nHTTP/1.1 103 Early Hints\nLink: </a>\n\n" + UPGRADE,
                    UPGRADE + "Via: 1.1 proxy\n".repeat(200) + "Set-Cookie: " + "x".repeat(70_000) + "\n")) {
                response = form + "\n";
                assertEquals(VERSION, client.describe("job").version());
            }
        }
    }

    @Test
    void acceptsEveryFormOfARefusal() {
        String head = "HTTP/1.1 401 Unauthorized\n";
        String body = "{\"error\":{\"code\":\"X\",\"reason\":\"R\"}}";
        try (MortiseClient client = builder("http://127.0.0.1:PORT").build()) {
            for (String form : List.of(
                    head + "CONTENT-LENGTH: 35\n\n" + body,
                    head + "Transfer-Encoding: chunked\n\n23;a=b\n" + body + "\n0\nServer-Timing: x\n\n",
                    head + "Connection: close\n\n" + body,
                    head.replace("1.1", "1.0") + "\n" + body)) {
                response = form;
                assertEquals("R", assertThrows(DeniedException.class, () -> client.describe("job")).reason());
            }
        }
    }

    @ParameterizedTest
    @CsvSource({
        "502, <html>Bad Gateway</html>",
        "503, {\"message\":\"no upstream\"}",
        "403, {\"error\":{\"code\":\"Blocked\"}}",
        "307, moved",
        "200, {}",
    })
    void errorPageIsTransientAndQuoted(int status, String page) throws Exception {
        response = "HTTP/1.1 " + status + " Status\nLocation: http://127.0.0.1:1/\nConnection: close\n\n" + page;
        try (MortiseClient client = builder("http://127.0.0.1:PORT").requestTimeout(Duration.ofMillis(100)).build()) {
            String message;
            do {
                message = assertThrows(UnavailableException.class, () -> client.describe("job")).getMessage();
            } while (message.contains("timed out")); // as on a starved machine
            String hint = status >= 502 ? "the proxy reaches no gateway" : "WebSocket upgrade";
            assertTrue(message.contains(status + ": " + page) && message.contains(hint), message);
        }
    }

    @Test
    void windowIsReadAndGarbledWindowsAreIgnored() {
        onlyMessage = "[{'window':1e999},{'window':1},{'window':-1},{'window':0.5},{'window':'9'},{'window':null}]"
                .replace('\'', '"');
        try (MortiseClient client = builder("http://127.0.0.1:PORT").requestTimeout(Duration.ofMillis(100)).build()) {
            assertTrue(Stream.generate(() -> assertThrows(MortiseException.class, () -> client.describe("job")))
                    .limit(300)
                    .anyMatch(error -> error.reason().equals("OVERLOADED")));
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
