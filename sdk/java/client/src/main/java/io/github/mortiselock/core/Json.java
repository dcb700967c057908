package io.github.mortiselock.core;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;

/** A JSON object. A field that is absent or has another type reads as empty, zero or false. */
public final class Json {
    private static final int MAX_DEPTH = 32;
    private final Map<?, ?> fields;

    private Json(Object value) {
        fields = value instanceof Map<?, ?> map ? map : Map.of();
    }

    /** Parses an object, or throws IllegalArgumentException. */
    public static Json parse(String text) {
        Parser parser = new Parser(text);
        try {
            if (parser.value(0) instanceof Map<?, ?> map && text.substring(parser.at).isBlank()) {
                return new Json(map);
            }
        } catch (IndexOutOfBoundsException e) {
            throw new IllegalArgumentException("truncated JSON", e);
        }
        throw new IllegalArgumentException("not a JSON object");
    }

    /** Encodes maps, lists, strings, numbers and booleans. */
    public static String encode(Object value) {
        StringBuilder out = new StringBuilder();
        write(out, value);
        return out.toString();
    }

    public String string(String key) {
        return fields.get(key) instanceof String s ? s : "";
    }

    public long number(String key) {
        return fields.get(key) instanceof Double n ? n.longValue() : 0; // the API's integers fit in 53 bits
    }

    public boolean bool(String key) {
        return Boolean.TRUE.equals(fields.get(key));
    }

    public Json object(String key) {
        return new Json(fields.get(key));
    }

    public List<Json> list(String key) {
        return fields.get(key) instanceof List<?> list ? list.stream().map(Json::new).toList() : List.of();
    }

    public List<String> strings(String key) {
        return items(key, String.class).toList();
    }

    public List<Long> numbers(String key) {
        return items(key, Double.class).map(Double::longValue).toList();
    }

    private <T> Stream<T> items(String key, Class<T> type) {
        List<?> items = fields.get(key) instanceof List<?> list ? list : List.of();
        return items.stream().filter(type::isInstance).map(type::cast);
    }

    private static void write(StringBuilder out, Object value) {
        String separator = "";
        if (value instanceof Map<?, ?> map) {
            out.append('{');
            for (Map.Entry<?, ?> entry : map.entrySet()) {
                write(out.append(separator), entry.getKey());
                write(out.append(':'), entry.getValue());
                separator = ",";
            }
            out.append('}');
        } else if (value instanceof List<?> list) {
            out.append('[');
            for (Object item : list) {
                write(out.append(separator), item);
                separator = ",";
            }
            out.append(']');
        } else if (value instanceof String text) {
            out.append('"');
            for (char c : text.toCharArray()) {
                if (c < ' ') {
                    out.append(String.format("\\u%04x", (int) c));
                } else {
                    out.append(c == '"' || c == '\\' ? "\\" : "").append(c);
                }
            }
            out.append('"');
        } else {
            out.append(value);
        }
    }

    private static final class Parser {
        private final String text;
        private int at;

        Parser(String text) {
            this.text = text;
        }

        Object value(int depth) {
            if (depth > MAX_DEPTH) {
                throw new IllegalArgumentException("JSON nested deeper than " + MAX_DEPTH);
            } else if (accept('"')) {
                return string();
            } else if (accept('{')) {
                Map<Object, Object> map = new HashMap<>();
                for (boolean first = true; more('}', first); first = false) {
                    expect('"');
                    String key = string();
                    expect(':');
                    map.put(key, value(depth + 1));
                }
                return map;
            } else if (accept('[')) {
                List<Object> list = new ArrayList<>();
                while (more(']', list.isEmpty())) {
                    list.add(value(depth + 1));
                }
                return list;
            }
            int start = at;
            while (",]} \t\r\n".indexOf(text.charAt(at)) < 0) {
                at++;
            }
            String word = text.substring(start, at);
            return switch (word) {
                case "null" -> null;
                case "true", "false" -> Boolean.valueOf(word);
                default -> Double.valueOf(word);
            };
        }

        private boolean more(char end, boolean first) {
            if (accept(end)) {
                return false;
            } else if (!first) {
                expect(',');
            }
            return true;
        }

        private boolean accept(char c) {
            while (Character.isWhitespace(text.charAt(at))) {
                at++;
            }
            boolean found = text.charAt(at) == c;
            at += found ? 1 : 0;
            return found;
        }

        private void expect(char c) {
            if (!accept(c)) {
                throw new IllegalArgumentException("expected " + c + " at offset " + at + " of the JSON");
            }
        }

        private String string() {
            StringBuilder out = new StringBuilder();
            for (char c = text.charAt(at++); c != '"'; c = text.charAt(at++)) {
                if (c != '\\') {
                    out.append(c);
                } else if (text.charAt(at) == 'u') {
                    out.append((char) Integer.parseInt(text, at + 1, at + 5, 16));
                    at += 5;
                } else {
                    out.append("\"\\/\b\f\n\r\t".charAt("\"\\/bfnrt".indexOf(text.charAt(at++))));
                }
            }
            return out.toString();
        }
    }
}
