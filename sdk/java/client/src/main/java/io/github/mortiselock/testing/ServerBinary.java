package io.github.mortiselock.testing;

import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Locale;
import java.util.Map;
import java.util.Properties;
import java.util.Set;

/**
 * The program that {@link DevCluster} runs. The Python and TypeScript SDKs search for it in the same order.
 *
 * <p>A binary in a jar is copied to a new temporary file for each start, so that parallel JVMs share no file.
 */
record ServerBinary(Path path, boolean temporary) implements AutoCloseable {
    private static final Set<String> PLATFORMS = Set.of("linux-amd64", "linux-arm64", "darwin-amd64", "darwin-arm64");

    /** Converts the system properties os.name and os.arch to the name of a platform, such as darwin-arm64. */
    static String platform(String osName, String osArch) {
        String os = osName.startsWith("Mac") ? "darwin" : osName.toLowerCase(Locale.ROOT);
        String arch = switch (osArch) {
            case "x86_64" -> "amd64";
            case "aarch64" -> "arm64";
            default -> osArch;
        };
        return os + "-" + arch;
    }

    /** Returns MORTISE_BIN, or else the binary of the test-server package, or else mortise in the PATH. */
    static ServerBinary find(Map<String, String> environment, ClassLoader loader, String platform) throws IOException {
        String configured = environment.getOrDefault("MORTISE_BIN", "").strip();
        if (!configured.isEmpty()) {
            return new ServerBinary(Path.of(configured), false);
        }
        try (InputStream packaged = loader.getResourceAsStream("META-INF/mortise/" + platform + "/mortise")) {
            if (packaged != null) {
                checkVersion(loader, "mortise-test-server-" + platform);
                return extract(packaged);
            }
        }
        for (String directory : environment.getOrDefault("PATH", "").split(File.pathSeparator)) {
            File file = new File(directory, "mortise");
            if (file.isFile() && file.canExecute()) {
                return new ServerBinary(file.toPath(), false);
            }
        }
        if (!PLATFORMS.contains(platform)) {
            throw new IOException("there is no test server for " + platform
                    + "; run the tests on Linux (also in WSL) or macOS, on amd64 or arm64");
        }
        throw new IOException("cannot find the test server for " + platform + "; add the test dependency"
                + " io.github.mortise-lock:mortise-test-server, set MORTISE_BIN, or add mortise to the PATH");
    }

    private static void checkVersion(ClassLoader loader, String artifact) throws IOException {
        String server = version(loader, artifact);
        String client = version(loader, "mortise-client");
        if (server != null && client != null && !server.equals(client)) {
            throw new IOException(artifact + " " + server + " does not match mortise-client " + client
                    + "; use the same version of both");
        }
    }

    /** Returns null if the artifact has been repackaged without Maven's metadata. */
    private static String version(ClassLoader loader, String artifact) throws IOException {
        String resource = "META-INF/maven/io.github.mortise-lock/" + artifact + "/pom.properties";
        Properties properties = new Properties();
        try (InputStream in = loader.getResourceAsStream(resource)) {
            if (in != null) {
                properties.load(in);
            }
        }
        return properties.getProperty("version");
    }

    private static ServerBinary extract(InputStream packaged) throws IOException {
        Path file = Files.createTempFile(
                "mortise-", "", PosixFilePermissions.asFileAttribute(PosixFilePermissions.fromString("rwx------")));
        try (OutputStream out = Files.newOutputStream(file)) {
            packaged.transferTo(out);
        } catch (IOException e) {
            Files.deleteIfExists(file);
            throw e;
        }
        return new ServerBinary(file, true);
    }

    /** Deletes a temporary copy. A process that has been started from it keeps running. */
    @Override
    public void close() throws IOException {
        if (temporary) {
            Files.deleteIfExists(path);
        }
    }
}
