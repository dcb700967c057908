package io.github.mortiselock;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_16BE;
import static java.nio.charset.StandardCharsets.UTF_16LE;
import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.github.mortiselock.http.Tokens;
import java.io.IOException;
import java.nio.charset.Charset;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;

/** Tests token files, PEM files and environment variables, as people save and type them. */
class InputTest {
    private static final String TOKEN = System.getenv("TEST_TOKEN");
    private static final String CA = "MORTISE_CA_FILE";
    private static final String CERT = "MORTISE_CERT_FILE";
    private static final String KEY = "MORTISE_KEY_FILE";
    private static final List<String> PEM_VARIABLES = List.of(CA, CERT, KEY);
    private static final String NOT_UTF8 = "is not UTF-8 text; save the file as UTF-8";

    @TempDir
    private Path dir;

    private Path save(String text, Charset charset) throws IOException {
        return Files.writeString(Files.createTempFile(dir, "", ""), text, charset);
    }

    private static String pem(String variable) throws IOException {
        return Files.readString(Path.of(System.getenv(variable)));
    }

    /** Returns a builder for a client with a certificate, whose variables are partly replaced. */
    private static ClientBuilder fromEnv(Map<String, String> replaced) {
        Map<String, String> variables = new HashMap<>(System.getenv());
        variables.put("MORTISE_HTTP_ENDPOINTS", System.getenv("TEST_TLS_ENDPOINT"));
        variables.putAll(replaced);
        return MortiseClient.builder().fromEnv(variables);
    }

    private static ClientBuilder withoutCertificate() {
        return fromEnv(Map.of(CERT, "", KEY, ""));
    }

    private static void assertLocks(ClientBuilder builder) throws InterruptedException {
        try (MortiseClient client = builder.build()) {
            LockOptions options = LockOptions.exclusive().withTimeout(Duration.ofSeconds(30));
            assertTrue(client.lock("java/input", options).release());
        }
    }

    private static void assertRefused(Class<? extends Exception> type, String cause, Executable call) {
        String message = assertThrows(type, call).getMessage();
        assertTrue(message.contains(cause), message);
        assertFalse(message.contains("secret"), message);
    }

    private static void assertTokenRefused(Path file, String cause) {
        assertRefused(DeniedException.class, file + cause, () -> assertLocks(withoutCertificate().tokenFile(file)));
    }

    private static void assertPemRefused(String variable, Path file, String cause) {
        ClientBuilder builder = fromEnv(Map.of(variable, file.toString()));
        assertRefused(IllegalArgumentException.class, file + " " + cause, builder::build);
    }

    @Test
    void tokenMayHaveAByteOrderMarkAndWhiteSpace() throws Exception {
        for (String form : List.of("\ufeff%s\r\n", "\u00a0%s \n\n", "%-65536s")) {
            String text = form.formatted(TOKEN);
            assertLocks(withoutCertificate().tokenFile(save(text, UTF_8)));
            assertLocks(withoutCertificate().token(text));
        }
    }

    @Test
    void tokenIsRefusedWithTheCause() throws Exception {
        assertTokenRefused(save(" \n", UTF_8), ": the token is empty");
        assertTokenRefused(save("secret", UTF_16LE), ": the token " + NOT_UTF8);
        assertTokenRefused(save("secreté", ISO_8859_1), ": the token " + NOT_UTF8);
        assertTokenRefused(save("\"secret\"\n", UTF_8), ": the token is in quotes");
        assertTokenRefused(save("bearer secret", UTF_8), ": the token starts with \"Bearer\"");
        assertTokenRefused(save("secret\nsecret", UTF_8), ": the token has more than one line");
        assertTokenRefused(save("secret secret", UTF_8), ": the token must be printable ASCII without spaces");
        assertTokenRefused(save("%-65537s".formatted(TOKEN), UTF_8), " is larger than the limit of 64 KiB");
        assertRefused(DeniedException.class, "in quotes", () -> assertLocks(withoutCertificate().token("'secret'")));
    }

    @Test
    void tokenFileKeepsItsLastValidToken() throws Exception {
        Path file = save(TOKEN, UTF_8);
        Supplier<String> source = Tokens.fromFile(file);
        assertEquals(TOKEN, source.get());
        Files.writeString(file, "");
        assertEquals(TOKEN, source.get());
        Files.delete(file);
        assertEquals(TOKEN, source.get());
    }

    @Test
    void pemMayHaveByteOrderMarksCrlfAndCommentsInAnyEncoding() throws Exception {
        for (Map.Entry<String, Charset> start : Map.of("\ufeff", UTF_8, "# café\r\n", ISO_8859_1).entrySet()) {
            Map<String, String> files = new HashMap<>();
            for (String variable : PEM_VARIABLES) {
                String text = start.getKey() + pem(variable).replace("\n", "\r\n");
                files.put(variable, save(text, start.getValue()).toString());
            }
            assertLocks(fromEnv(files));
        }
        assertLocks(fromEnv(Map.of()).caFile(save("\ufeff" + pem(CERT) + "\ufeff" + pem(CA), UTF_8)));
    }

    @Test
    void tokenAndPemMayBeUtf16WithAByteOrderMark() throws Exception {
        for (Charset charset : List.of(UTF_16LE, UTF_16BE)) {
            assertLocks(withoutCertificate().tokenFile(save("\ufeff" + TOKEN + "\r\n", charset)));
            Map<String, String> files = new HashMap<>();
            for (String variable : PEM_VARIABLES) {
                files.put(variable, save("\ufeff# café\r\n" + pem(variable), charset).toString());
            }
            assertLocks(fromEnv(files));
        }
    }

    @Test
    void pemIsRefusedWithTheCause() throws Exception {
        for (String variable : PEM_VARIABLES) {
            assertPemRefused(variable, save(pem(variable), UTF_16LE), NOT_UTF8);
            assertPemRefused(variable, save("", UTF_8), "has no ");
            Path large = save(pem(variable) + "\n".repeat(1 << 20), UTF_8);
            assertPemRefused(variable, large, "is larger than the limit of 1 MiB");
        }
    }

    @Test
    void endpointsAreTrimmed() throws Exception {
        String endpoint = System.getenv("TEST_TLS_ENDPOINT");
        assertLocks(fromEnv(Map.of("MORTISE_HTTP_ENDPOINTS", ", " + endpoint + ",\r")));
        assertLocks(fromEnv(Map.of()).endpoints(" " + endpoint + "\r"));
    }

    /** The gateway refuses a malformed ID as invalid, and the ID of another cluster as an outage. */
    @Test
    void clusterIdMayBeInUpperCase() {
        try (MortiseClient client = fromEnv(Map.of()).clusterId("A".repeat(32) + " ").build()) {
            assertThrows(UnavailableException.class, () -> client.connect(Duration.ofSeconds(2)));
        }
    }

    private static void buildForMesh(String allowed) {
        MortiseClient.builder().fromEnv(Map.of("MORTISE_ALLOW_PLAINTEXT_TOKEN", allowed))
                .endpoints("http://mesh").token("t").build().close();
    }

    @Test
    void booleanHasTheUsualSpellings() {
        List.of("True", "t", "YES", "y", " on\r", "1").forEach(InputTest::buildForMesh);
        for (String value : List.of("False", "f", "NO", "n", "off ", "0", " ")) {
            assertRefused(IllegalArgumentException.class, "a bearer token requires", () -> buildForMesh(value));
        }
        assertRefused(IllegalArgumentException.class, "true or false, got \"maybe\"", () -> buildForMesh("maybe"));
    }
}
