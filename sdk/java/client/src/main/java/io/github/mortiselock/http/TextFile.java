package io.github.mortiselock.http;

import static java.nio.charset.StandardCharsets.UTF_16;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.nio.file.AccessDeniedException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;

/** Reads the files that a person saves. The other SDKs have the same limits. */
final class TextFile {
    static final int MAX_TOKEN = 64 << 10;
    static final int MAX_PEM = 1 << 20;
    static final String NOT_UTF8 = "is not UTF-8 text; save the file as UTF-8";

    private TextFile() {}

    /**
     * Returns the text of a file. Invalid bytes become U+FFFD, because a PEM comment may have them. A byte order mark
     * of UTF-16 starts with FE or FF, which UTF-8 never has. A mark of UTF-8 remains, and the parsers ignore it.
     */
    static String read(Path file, int limit) throws IOException {
        try (InputStream in = Files.newInputStream(file)) {
            byte[] content = in.readNBytes(limit + 1);
            if (content.length > limit) {
                String size = limit >= 1 << 20 ? (limit >> 20) + " MiB" : (limit >> 10) + " KiB";
                throw new IOException(file + " is larger than the limit of " + size);
            }
            return new String(content, content.length > 0 && (content[0] & 0xFF) >= 0xFE ? UTF_16 : UTF_8);
        } catch (NoSuchFileException e) { // the message of these exceptions is only the path
            throw new IOException(file + " does not exist", e);
        } catch (AccessDeniedException e) {
            throw new IOException(file + " is not readable", e);
        }
    }
}
