package io.github.mortiselock.http;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.IOException;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Looks host names up with the system's resolver, but without the JVM's cache. It is thread-safe.
 *
 * <p>By default the JVM keeps an answer for 30 s and a failure for 10 s, which outlasts a lease, and only JVM-wide
 * settings change that. Its cache distinguishes upper and lower case, whereas DNS does not. Each lookup therefore uses
 * the next spelling of the name: "locks", "Locks", "lOcks" and so on. Five letters give enough spellings for one lookup
 * per second.
 */
final class Hosts {
    /** Bounds the entries of one name in a cache that is configured never to expire. */
    private static final int MAX_SPELLINGS = 1024;
    /** The number of each name's latest spelling. It is static because all clients share the JVM's cache. */
    private static final Map<String, Integer> SPELLINGS = new ConcurrentHashMap<>();

    private Hosts() {}

    /** Returns the current addresses of a name. It blocks. */
    static List<InetAddress> lookUp(String name) throws UnknownHostException {
        int spelling = SPELLINGS.merge(name, 0, (latest, first) -> (latest + 1) % MAX_SPELLINGS);
        try {
            List<InetAddress> listed = inHostsFile(name);
            return listed.isEmpty() ? List.of(InetAddress.getAllByName(respell(name, spelling))) : listed;
        } catch (UnknownHostException e) {
            return List.of(InetAddress.getAllByName(name)); // an application's own resolver may distinguish case
        }
    }

    /** Changes the case of the n-th letter of an ASCII name if the n-th bit of a number is set. */
    private static String respell(String name, int spelling) {
        char[] chars = name.toCharArray();
        int bits = spelling;
        for (int i = 0; i < chars.length; i++) {
            if (Character.isLetter(chars[i])) {
                if (bits % 2 == 1) {
                    chars[i] ^= 'a' ^ 'A';
                }
                bits /= 2;
            }
        }
        return new String(chars);
    }

    /** Reads the hosts file itself, because musl distinguishes case there, and would ask DNS for another spelling. */
    private static List<InetAddress> inHostsFile(String name) throws UnknownHostException {
        List<String> lines;
        try {
            lines = Files.readAllLines(Path.of(System.getProperty("jdk.net.hosts.file", "/etc/hosts")), ISO_8859_1);
        } catch (IOException e) {
            return List.of();
        }
        List<InetAddress> addresses = new ArrayList<>();
        for (String line : lines) {
            String[] fields = line.split("#", 2)[0].strip().split("\\s+");
            if (Arrays.stream(fields).skip(1).anyMatch(name::equalsIgnoreCase)) {
                addresses.add(InetAddress.getByName(fields[0]));
            }
        }
        return addresses;
    }
}
