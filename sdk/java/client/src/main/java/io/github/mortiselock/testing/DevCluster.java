package io.github.mortiselock.testing;

import io.github.mortiselock.ClientBuilder;
import io.github.mortiselock.MortiseClient;
import io.github.mortiselock.core.Json;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * A {@code mortise dev} process with one node, free ports and temporary data. It runs until it is closed or the JVM
 * ends, even if that is killed. It needs Linux or macOS, and the program that the environment variable
 * {@code MORTISE_BIN} names, or else {@code mortise} on the path.
 */
public final class DevCluster implements AutoCloseable {
    private static final Pattern READY = Pattern.compile("mortise is ready: .*HTTP (\\S+), PID (\\d+)");
    private static final Duration TIMEOUT = Duration.ofMinutes(2);

    private final Process process;
    private final String endpoint;
    private final long nodePid;

    private DevCluster(Process process, String endpoint, long nodePid) {
        this.process = process;
        this.endpoint = endpoint;
        this.nodePid = nodePid;
    }

    /** Starts a cluster, and waits until it serves requests. */
    public static DevCluster start() throws IOException, InterruptedException {
        String configured = System.getenv().getOrDefault("MORTISE_BIN", "");
        String program = configured.isEmpty() ? "mortise" : configured;
        ProcessBuilder command = new ProcessBuilder(program, "dev", "--for-tests").redirectErrorStream(true);
        command.environment().keySet().removeIf(name -> name.startsWith("MORTISE_"));
        Process process;
        try {
            process = command.start();
        } catch (IOException e) {
            throw new IOException("cannot run " + program + "; install it, or set MORTISE_BIN to its path", e);
        }
        BufferedReader lines =
                new BufferedReader(new InputStreamReader(process.getInputStream(), StandardCharsets.UTF_8));
        StringBuilder output = new StringBuilder();
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            Matcher ready = READY.matcher(line);
            if (ready.lookingAt()) {
                return new DevCluster(process, ready.group(1), Long.parseLong(ready.group(2)));
            }
            output.append('\n').append(line);
        }
        throw new IOException("mortise dev exited with status " + process.waitFor() + output);
    }

    /** Returns the URL of the HTTP port. */
    public String endpoint() {
        return endpoint;
    }

    /** Returns a builder of clients for this cluster. */
    public ClientBuilder builder() {
        return MortiseClient.builder().endpoints(endpoint);
    }

    /**
     * Takes a strict lock from its holders. They lose their grants within a third of their TTL.
     *
     * @throws IOException if the lock has no holder, so that a test with a wrong name does not pass
     */
    public void forceRelease(String name) throws IOException, InterruptedException {
        HttpRequest request = HttpRequest.newBuilder(URI.create(endpoint + "/v1/LockService/ForceRelease"))
                .POST(HttpRequest.BodyPublishers.ofString(Json.encode(Map.of("name", name, "reason", "test"))))
                .timeout(TIMEOUT)
                .build();
        HttpClient client = HttpClient.newBuilder().proxy(HttpClient.Builder.NO_PROXY).build();
        HttpResponse<String> response = client.send(request, HttpResponse.BodyHandlers.ofString());
        if (response.statusCode() != 200 || Json.parse(response.body()).number("holds_released") == 0) {
            throw new IOException("no hold of " + name + " was released: " + response.body());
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
        ProcessBuilder kill = new ProcessBuilder("sh", "-c", "kill -" + name + " " + nodePid);
        if (!process.isAlive() || kill.start().waitFor() != 0) {
            throw new IOException("cannot send SIG" + name + " to mortise dev");
        }
    }

    /** Kills the process and deletes its data. Close the clients first, or they wait for their request timeout. */
    @Override
    public synchronized void close() {
        process.destroy();
        process.onExit().join();
    }
}
