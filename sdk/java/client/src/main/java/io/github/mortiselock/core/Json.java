package io.github.mortiselock.core;

import java.io.StringWriter;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import tools.jackson.core.JacksonException;
import tools.jackson.core.JsonGenerator;
import tools.jackson.core.JsonParser;
import tools.jackson.core.JsonToken;
import tools.jackson.core.ObjectReadContext;
import tools.jackson.core.ObjectWriteContext;
import tools.jackson.core.StreamReadConstraints;
import tools.jackson.core.json.JsonFactory;
import tools.jackson.core.util.JsonRecyclerPools;

/** A JSON object. A field that is absent or has another type reads as empty, zero or false. */
public final class Json {
    private static final JsonFactory FACTORY = JsonFactory.builder()
            .streamReadConstraints(StreamReadConstraints.builder().maxNestingDepth(32).build())
            .recyclerPool(JsonRecyclerPools.newBoundedPool(4)) // the default leaves buffers in the callers' threads
            .build();

    private final Map<?, ?> fields;

    private Json(Object value) {
        fields = value instanceof Map<?, ?> map ? map : Map.of();
    }

    /** Parses an object, or throws IllegalArgumentException. */
    public static Json parse(String text) {
        return new Json(parse(text, JsonToken.START_OBJECT));
    }

    /** Parses an array of objects, or throws IllegalArgumentException. */
    public static List<Json> parseList(String text) {
        return ((List<?>) parse(text, JsonToken.START_ARRAY)).stream().map(Json::new).toList();
    }

    private static Object parse(String text, JsonToken start) {
        try (JsonParser parser = FACTORY.createParser(ObjectReadContext.empty(), text)) {
            if (parser.nextToken() == start) {
                Object value = read(parser);
                if (parser.nextToken() == null) {
                    return value;
                }
            }
        } catch (JacksonException e) {
            throw new IllegalArgumentException("invalid JSON", e);
        }
        throw new IllegalArgumentException("not one JSON value that starts with " + start.asString());
    }

    /** Encodes maps, lists, strings, numbers and booleans. */
    public static String encode(Object value) {
        StringWriter out = new StringWriter();
        try (JsonGenerator generator = FACTORY.createGenerator(ObjectWriteContext.empty(), out)) {
            write(generator, value);
        }
        return out.toString();
    }

    public String string(String key) {
        return fields.get(key) instanceof String s ? s : "";
    }

    public long number(String key) {
        return fields.get(key) instanceof Number n ? n.longValue() : 0;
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
        return items(key, Number.class).map(Number::longValue).toList();
    }

    private <T> Stream<T> items(String key, Class<T> type) {
        List<?> items = fields.get(key) instanceof List<?> list ? list : List.of();
        return items.stream().filter(type::isInstance).map(type::cast);
    }

    /** Reads the value that starts at the parser's current token. */
    private static Object read(JsonParser parser) {
        return switch (parser.currentToken()) {
            case START_OBJECT -> {
                Map<String, Object> map = new HashMap<>();
                while (parser.nextValue() != JsonToken.END_OBJECT) {
                    map.put(parser.currentName(), read(parser));
                }
                yield map;
            }
            case START_ARRAY -> {
                List<Object> list = new ArrayList<>();
                while (parser.nextValue() != JsonToken.END_ARRAY) {
                    list.add(read(parser));
                }
                yield list;
            }
            case VALUE_STRING -> parser.getString();
            case VALUE_NUMBER_INT, VALUE_NUMBER_FLOAT -> parser.getNumberValue();
            case VALUE_TRUE, VALUE_FALSE -> parser.getBooleanValue();
            default -> null;
        };
    }

    private static void write(JsonGenerator out, Object value) {
        switch (value) {
            case Map<?, ?> map -> {
                out.writeStartObject();
                map.forEach((key, item) -> write(out.writeName((String) key), item));
                out.writeEndObject();
            }
            case List<?> list -> {
                out.writeStartArray();
                list.forEach(item -> write(out, item));
                out.writeEndArray();
            }
            case String text -> out.writeString(text);
            case Boolean flag -> out.writeBoolean(flag);
            case null -> out.writeNull();
            default -> out.writeNumber(((Number) value).toString());
        }
    }
}
