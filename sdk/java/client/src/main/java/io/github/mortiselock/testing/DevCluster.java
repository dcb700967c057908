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
 * ends, even if that is killed. It needs Linux or macOS. It runs the program that the environment variable
 * {@code MORTISE_BIN} names, or else the server of the artifact {@code io.github.mortise-lock:mortise-test-server}, or
 * else {@code mortise} in the {@code PATH}.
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

    /**
     * Starts a cluster, and waits until it serves requests. Concurrent calls take turns.
     *
     * @throws IOException if there is no server binary, if its artifact has another version than the client, or if the
     *     server fails to start
     */
    public static synchronized DevCluster start() throws IOException, InterruptedException {
        // The method is synchronized because a new process briefly inherits the copy that another thread is writing,
        // and Linux refuses to run a file that is open for writing.
        String platform = ServerBinary.platform(System.getProperty("os.name"), System.getProperty("os.arch"));
        try (ServerBinary binary = ServerBinary.find(System.getenv(), DevCluster.class.getClassLoader(), platform)) {
            return awaitReady(run(binary));
        }
    }

    private static Process run(ServerBinary binary) throws IOException {
        ProcessBuilder command = new ProcessBuilder(binary.path().toString(), "dev", "--for-tests");
        command.environment().keySet().removeIf(name -> name.startsWith("MORTISE_"));
        try {
            return command.redirectErrorStream(true).start();
        } catch (IOException e) {
            String advice = binary.temporary()
                    ? "set java.io.tmpdir to a directory from which programs may run"
                    : "set MORTISE_BIN to a working mortise binary";
            throw new IOException("cannot run " + binary.path() + "; " + advice, e);
        }
    }

    private static DevCluster awaitReady(Process process) throws IOException, InterruptedException {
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
     * Takes a strict lock from its holders, and ends its minimum hold. They notice within a third of their TTL.
     *
     * @throws IOException if the lock has neither, so that a test with a wrong name does not pass
     */
    public void forceRelease(String name) throws IOException, InterruptedException {
        HttpRequest request = HttpRequest.newBuilder(URI.create(endpoint + "/v1/LockService/ForceRelease"))
                .POST(HttpRequest.BodyPublishers.ofString(Json.encode(Map.of("name", name, "reason", "test"))))
                .timeout(TIMEOUT)
                .build();
        HttpClient client = HttpClient.newBuilder().proxy(HttpClient.Builder.NO_PROXY).build();
        HttpResponse<String> response = client.send(request, HttpResponse.BodyHandlers.ofString());
        Json result = Json.parse(response.body());
        if (result.number("holds_released") == 0 && !result.bool("min_hold_ended")) {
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
