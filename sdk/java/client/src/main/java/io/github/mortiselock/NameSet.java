package io.github.mortiselock;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.Locale;

/** Checks and orders the names of a call on a set. */
final class NameSet {
    static final int MAX_NAME_BYTES = 512;

    private NameSet() {}

    /** Returns the distinct names in the order of their UTF-8 bytes. String's own order compares UTF-16. */
    static List<String> sorted(Collection<String> names, int limit) {
        List<String> distinct = names.stream().distinct().toList();
        String rule = String.format(Locale.ROOT, "names must have 1 to %,d distinct names", limit);
        Arguments.require(!distinct.isEmpty() && distinct.size() <= limit, rule, distinct.size());
        return distinct.stream()
                .map(name -> checked("name", name))
                .sorted(Arrays::compareUnsigned)
                .map(bytes -> new String(bytes, UTF_8))
                .toList();
    }

    /** Returns the bytes of a valid name. The service cannot reject a name that the call never sends. */
    static byte[] checked(String field, String name) {
        byte[] bytes = Arguments.text(field, name).getBytes(UTF_8);
        if (bytes.length == 0 || bytes.length > MAX_NAME_BYTES || name.chars().anyMatch(Character::isISOControl)) {
            String rule = " must be 1 to " + MAX_NAME_BYTES + " bytes without control characters";
            throw new InvalidRequestException(field + rule + " (is \"" + name + "\")", "");
        }
        return bytes;
    }
}
