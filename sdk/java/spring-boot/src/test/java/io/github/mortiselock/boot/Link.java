package io.github.mortiselock.boot;

import java.io.Closeable;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;

/** A TCP proxy that can cut one client off from its server. */
public final class Link implements Closeable {
    private final String url;
    private final URI server;
    private final ServerSocket listener;
    private final List<Socket> sockets = new ArrayList<>();
    private boolean cut;

    /** Starts a proxy for an HTTP or JDBC URL. */
    public Link(String url) {
        this.url = url;
        server = URI.create(url.replaceFirst("^jdbc:", ""));
        try {
            listener = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
        background(() -> {
            while (true) {
                connect(listener.accept());
            }
        });
    }

    /** Returns the URL that leads through the proxy. */
    public String url() {
        return url.replace(server.getAuthority(), "127.0.0.1:" + listener.getLocalPort());
    }

    private synchronized void connect(Socket client) throws IOException {
        if (cut) {
            client.close();
            return;
        }
        Socket upstream = new Socket(server.getHost(), server.getPort());
        forward(client, upstream);
        forward(upstream, client);
    }

    private void forward(Socket from, Socket to) throws IOException {
        sockets.add(from);
        to.setTcpNoDelay(true);
        background(() -> {
            try (to) {
                from.getInputStream().transferTo(to.getOutputStream());
            }
        });
    }

    private interface Io {
        void run() throws IOException;
    }

    private static void background(Io io) {
        Thread thread = new Thread(() -> {
            try {
                io.run();
            } catch (IOException e) {
                // A socket was closed.
            }
        });
        thread.setDaemon(true);
        thread.start();
    }

    /** Ends all connections, and those that follow until {@link #heal}. */
    public synchronized void cut() throws IOException {
        cut = true;
        for (Socket socket : sockets) {
            socket.close();
        }
        sockets.clear();
    }

    public synchronized void heal() {
        cut = false;
    }

    /** Cuts the link for longer than the lease of a victim, and repeats a check meanwhile. */
    public void outage(Runnable check) throws IOException, InterruptedException {
        cut();
        long end = System.nanoTime() + Servers.SHORT.plusSeconds(2).toNanos();
        while (System.nanoTime() < end) {
            check.run();
            Thread.sleep(250);
        }
        check.run();
        heal();
    }

    @Override
    public void close() throws IOException {
        listener.close();
        cut();
    }
}
