package io.github.mortiselock.testing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Tests how DevCluster finds its binary. {@code make release-test} installs the real packages. */
class ServerBinaryTest {
    private static final String PLATFORM = "darwin-arm64";

    private final Map<String, String> environment = new HashMap<>();

    @TempDir
    Path directory;

    @Test
    void variablePrecedesPackageWhichPrecedesPath() throws IOException {
        environment.put("PATH", directory.resolve("bin").toString());
        assertFails(PLATFORM, "add the test dependency");
        Path inPath = write("bin/mortise", "path");
        assertTrue(inPath.toFile().setExecutable(true));
        assertFinds("path");
        installPackage("1.0.0");
        assertFinds("package");
        Path configured = write("configured", "variable");
        environment.put("MORTISE_BIN", configured.toString());
        assertFinds("variable");
        assertTrue(Files.exists(inPath) && Files.exists(configured), "only a copy may be deleted");
    }

    @Test
    void eachStartHasItsOwnExecutableCopy() throws IOException {
        installPackage("1.0.0");
        ServerBinary first = find(PLATFORM);
        try (ServerBinary second = find(PLATFORM)) {
            first.close();
            assertFalse(Files.exists(first.path()));
            assertTrue(Files.isExecutable(second.path()));
        }
    }

    @Test
    void packageOfAnotherVersionIsRejected() throws IOException {
        installPackage("0.9.0");
        assertFails(PLATFORM, "0.9.0 does not match mortise-client 1.0.0");
    }

    @Test
    void platformsAreNamedAsInTheJars() {
        assertEquals("darwin-arm64", ServerBinary.platform("Mac OS X", "aarch64"));
        assertEquals("darwin-amd64", ServerBinary.platform("Mac OS X", "x86_64"));
        assertEquals("linux-amd64", ServerBinary.platform("Linux", "amd64"));
        assertFails(ServerBinary.platform("Windows 11", "amd64"), "no test server for windows");
    }

    private void installPackage(String version) throws IOException {
        String group = "META-INF/maven/io.github.mortise-lock/";
        write(group + "mortise-client/pom.properties", "version=1.0.0");
        write(group + "mortise-test-server-" + PLATFORM + "/pom.properties", "version=" + version);
        write("META-INF/mortise/" + PLATFORM + "/mortise", "package");
    }

    private Path write(String name, String text) throws IOException {
        Path file = directory.resolve(name);
        Files.createDirectories(file.getParent());
        return Files.writeString(file, text);
    }

    private ServerBinary find(String platform) throws IOException {
        try (URLClassLoader loader = new URLClassLoader(new URL[] {directory.toUri().toURL()}, null)) {
            return ServerBinary.find(environment, loader, platform);
        }
    }

    private void assertFinds(String contents) throws IOException {
        try (ServerBinary binary = find(PLATFORM)) {
            assertEquals(contents, Files.readString(binary.path()));
        }
    }

    private void assertFails(String platform, String part) {
        String message = assertThrows(IOException.class, () -> find(platform)).getMessage();
        assertTrue(message.contains(part), message);
    }
}
