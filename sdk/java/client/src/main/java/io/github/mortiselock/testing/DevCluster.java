package io.github.mortiselock.testing;

import io.github.mortiselock.ClientBuilder;
import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.core.Json;
import java.io.File;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Comparator;
import java.util.Map;
import java.util.stream.Stream;

/**
 * A {@code mortise dev} process with one node, free ports and temporary data. It runs until it is closed or the JVM
 * exits. It needs the program that the environment variable {@code MORTISE_BIN} names, or else {@code mortise} on the
 * path.
 */
public final class DevCluster implements AutoCloseable {
    private static final String HOST = "127.0.0.1";
    private static final Duration TIMEOUT = Duration.ofMinutes(2);

    private final Path directory;
    private final String endpoint;
    private final Process process;
    private final Thread exitHook = new Thread(this::stop);

    private DevCluster(Path directory, String endpoint, Process process) {
        this.directory = directory;
        this.endpoint = endpoint;
        this.process = process;
    }

    /** Starts a cluster, and waits until it serves requests. */
    public static DevCluster start() throws IOException, InterruptedException {
        String grpc;
        String http;
        try (ServerSocket first = listen(); ServerSocket second = listen()) {
            grpc = HOST + ":" + first.getLocalPort();
            http = HOST + ":" + second.getLocalPort();
        }
        String program = System.getenv().getOrDefault("MORTISE_BIN", "mortise");
        Path directory = Files.createTempDirectory("mortise-test-");
        ProcessBuilder command = new ProcessBuilder(program, "dev", "--nodes", "1", "--grpc", grpc, "--http", http,
                "--data", directory.resolve("data").toString());
        command.redirectErrorStream(true).redirectOutput(directory.resolve("log").toFile());
        command.environment().keySet().removeIf(name -> name.startsWith("MORTISE_"));
        // The cluster must not wait for the leases of an earlier one that had the same port.
        command.environment().put("XDG_STATE_HOME", directory.toString());
        DevCluster cluster;
        try {
            cluster = new DevCluster(directory, "http://" + http, command.start());
        } catch (IOException e) {
            delete(directory);
            throw new IOException("cannot run " + program + "; install it, or set MORTISE_BIN to its path", e);
        }
        try {
            Runtime.getRuntime().addShutdownHook(cluster.exitHook);
            cluster.awaitReady();
            return cluster;
        } catch (IOException | InterruptedException e) {
            cluster.close();
            throw e;
        }
    }

    private static ServerSocket listen() throws IOException {
        return new ServerSocket(0, 1, InetAddress.getByName(HOST));
    }

    private void awaitReady() throws IOException, InterruptedException {
        long start = System.nanoTime();
        Path log = directory.resolve("log");
        while (!Files.readString(log).contains("mortise is ready")) {
            if (!process.isAlive() || System.nanoTime() - start > TIMEOUT.toNanos()) {
                throw new IOException("mortise dev did not become ready:\n" + Files.readString(log));
            }
            Thread.sleep(20);
        }
    }

    /** Returns the URL of the HTTP port. */
    public String endpoint() {
        return endpoint;
    }

    /** Returns a builder of clients for this cluster. */
    public ClientBuilder builder() {
        return MortiseClient.builder().endpoints(endpoint);
    }

    /** Takes a strict lock from its holders. They lose their grants within a third of their TTL. */
    public void forceRelease(String name) throws IOException, InterruptedException {
        HttpRequest request = HttpRequest.newBuilder(URI.create(endpoint + "/v1/LockService/ForceRelease"))
                .POST(HttpRequest.BodyPublishers.ofString(Json.encode(Map.of("name", name, "reason", "test"))))
                .timeout(TIMEOUT)
                .build();
        HttpClient client = HttpClient.newBuilder().proxy(HttpClient.Builder.NO_PROXY).build();
        HttpResponse<String> response = client.send(request, HttpResponse.BodyHandlers.ofString());
        if (response.statusCode() != 200) {
            throw new IOException("cannot release " + name + ": " + response.body());
        }
    }

    /** Starts an outage, in which every grant is lost or suspended within its TTL. The cluster keeps its locks. */
    public void pause() throws IOException, InterruptedException {
        signal("STOP");
    }

    /** Ends the outage, so that suspended grants resume. */
    public void resume() throws IOException, InterruptedException {
        signal("CONT");
    }

    private void signal(String name) throws IOException, InterruptedException {
        if (new ProcessBuilder("sh", "-c", "kill -" + name + " " + process.pid()).start().waitFor() != 0) {
            throw new IOException("cannot send SIG" + name + " to mortise dev");
        }
    }

    /** Kills the process and deletes its data. Close the clients first, or they wait for their request timeout. */
    @Override
    public void close() {
        stop();
        try {
            Runtime.getRuntime().removeShutdownHook(exitHook);
        } catch (IllegalStateException e) {
            // The JVM is exiting.
        }
    }

    private void stop() {
        process.destroyForcibly().onExit().join();
        delete(directory);
    }

    private static void delete(Path directory) {
        try (Stream<Path> files = Files.walk(directory)) {
            files.sorted(Comparator.reverseOrder()).map(Path::toFile).forEach(File::delete);
        } catch (IOException e) {
            // An earlier call has deleted it.
        }
    }
}
