package io.github.mortiselock.http;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The syntax of a bearer token. The other SDKs have the same rules. */
public final class Tokens {
    private record Fault(Pattern pattern, String cause) {
        Fault(String pattern, String cause) {
            this(Pattern.compile(pattern), cause);
        }
    }

    private static final Pattern TRIMMED = Pattern.compile("(?sU)[^\\s\\uFEFF](.*[^\\s\\uFEFF])?");
    private static final List<Fault> FAULTS = List.of(
            new Fault("[\\x00\\uFFFD]", TextFile.NOT_UTF8),
            new Fault("^[\"'`]|[\"'`]$", "is in quotes; remove them"),
            new Fault("(?i)^bearer[ \\t]", "starts with \"Bearer\"; remove that word"),
            new Fault("[\\r\\n]", "has more than one line"),
            new Fault("[^!-~]", "must be printable ASCII without spaces"));

    private Tokens() {}

    /** Returns the trimmed token, which may be empty. An error starts with the prefix, and never contains the token. */
    static String parse(String text, String prefix) {
        Matcher trimmed = TRIMMED.matcher(text);
        String token = trimmed.find() ? trimmed.group() : "";
        for (Fault fault : FAULTS) {
            if (fault.pattern().matcher(token).find()) {
                throw new IllegalArgumentException(prefix + "the token " + fault.cause());
            }
        }
        return token;
    }

    /** Returns a source of tokens. It keeps the last valid token, because another process may be rewriting the file. */
    public static Supplier<String> fromFile(Path file) {
        AtomicReference<String> last = new AtomicReference<>();
        return () -> {
            try {
                last.set(read(file));
            } catch (UncheckedIOException | IllegalArgumentException e) {
                if (last.get() == null) {
                    throw e;
                }
            }
            return last.get();
        };
    }

    private static String read(Path file) {
        try {
            String token = parse(TextFile.read(file, TextFile.MAX_TOKEN), file + ": ");
            if (token.isEmpty()) {
                throw new IllegalArgumentException(file + ": the token is empty");
            }
            return token;
        } catch (IOException e) {
            throw new UncheckedIOException(e.getMessage(), e);
        }
    }
}
