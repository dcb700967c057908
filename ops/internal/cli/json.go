package cli

import (
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"fmt"
	"maps"
	"math"
	"reflect"
	"regexp"
	"strings"
	"sync"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// An Object is a JSON object whose values are encoded like fields.
type Object map[string]any

// Omit is the type of a field that hides the field of the same name in an embedded message.
type Omit struct{}

// JSON encodes a message, an Object or a struct, which may embed a message and add derived fields. The document is on
// one line if indent is empty. It differs from protojson, which quotes 64-bit integers, and from encoding/json:
//
//   - A key is the name in the .proto file or the json tag, or else the field's name in snake_case.
//   - Every key is present. An unset message or optional field is null, and an empty list is [].
//   - An enum is its lower-case name without the prefix, and "" if it is unspecified.
//   - A time, X_unix_ms, becomes X_at in RFC 3339. A time.Duration becomes X_ms.
//   - A node ID becomes the node's name in m.
//   - A message XStatus has the keys of its field X in place of that field.
//   - A holder has its value in place of its options, as over HTTP.
//   - A 64-bit hash is 16 hexadecimal digits, because many JSON parsers would round it.
func JSON(v any, m *placementv1.Map, indent string) []byte {
	options := []jsonv2.Options{json.DefaultOptionsV1(), jsontext.EscapeForHTML(false)}
	if indent != "" {
		options = append(options, jsontext.WithIndent(indent))
	}
	text, err := jsonv2.Marshal(jsonValue("", reflect.ValueOf(v), m), options...)
	if err != nil {
		panic(err) // only for a type that JSON cannot represent
	}
	return append(text, '\n')
}

var wordStart = regexp.MustCompile(`([a-z0-9])([A-Z])|([A-Z])([A-Z][a-z])`)

// isNodeKey reports whether the numbers under a key are node IDs.
func isNodeKey(key string) bool {
	switch key {
	case "relay", "replaced_by", "reported_to", "observer":
		return true
	}
	lastWord := key[strings.LastIndexByte(key, '_')+1:]
	return lastWord == "node" || lastWord == "nodes"
}

// jsonValue converts the value of a key to maps, slices and scalars.
func jsonValue(key string, v reflect.Value, m *placementv1.Map) any {
	if v.IsValid() && v.Type() == reflect.TypeFor[json.RawMessage]() {
		return v.Interface()
	}
	switch v.Kind() {
	case reflect.Invalid:
		return nil
	case reflect.Pointer, reflect.Interface:
		return jsonValue(key, v.Elem(), m)
	case reflect.Slice:
		list := make([]any, v.Len())
		for i := range list {
			list[i] = jsonValue(key, v.Index(i), m)
		}
		return list
	case reflect.Struct:
		return jsonObject(v, m)
	}
	switch x := v.Interface().(type) {
	case Object:
		object := map[string]any{}
		for key, value := range x {
			object[key] = jsonValue(key, reflect.ValueOf(value), m)
		}
		return object
	case protoreflect.Enum:
		return enumName(x)
	case time.Duration:
		return x.Milliseconds()
	case fmt.Stringer:
		return x.String()
	case float64:
		return If(!math.IsNaN(x) && !math.IsInf(x, 0), x)
	case uint64:
		if strings.HasPrefix(key, "hash") {
			return fmt.Sprintf("%016x", x)
		} else if isNodeKey(key) {
			return NodeName(m, x)
		}
	}
	if strings.HasSuffix(key, "unix_ms") {
		return If(!v.IsZero(), Timestamp(v.Convert(reflect.TypeFor[uint64]()).Uint()))
	}
	return v.Interface()
}

// A jsonField is a field of a struct, with its key.
type jsonField struct {
	reflect.StructField
	key string
}

// fieldsByType caches the results of jsonFields, which take longer than the encoding of a value.
var fieldsByType sync.Map

// jsonFields returns the fields of a struct that have a key.
func jsonFields(t reflect.Type) (fields []jsonField) {
	if cached, ok := fieldsByType.Load(t); ok {
		return cached.([]jsonField)
	}
	for _, f := range reflect.VisibleFields(t) {
		if f.Anonymous || !f.IsExported() || f.Type == reflect.TypeFor[Omit]() {
			continue
		}
		key, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if key == "" {
			key = strings.ToLower(wordStart.ReplaceAllString(f.Name, "${1}${3}_${2}${4}"))
		}
		fields = append(fields, jsonField{f, key})
	}
	fieldsByType.Store(t, fields)
	return fields
}

func jsonObject(v reflect.Value, m *placementv1.Map) map[string]any {
	fields := jsonFields(v.Type())
	object := make(map[string]any, len(fields))
	for _, f := range fields {
		key := f.key
		field, _ := v.FieldByIndexErr(f.Index) // the fields of a nil embedded message are null
		if f.Type == reflect.TypeFor[*lockv1.HoldOptions]() && field.IsValid() {
			object["value"] = field.Interface().(*lockv1.HoldOptions).GetValue()
			continue
		}
		value := jsonValue(key, field, m)
		if inner, ok := value.(map[string]any); ok && v.Type().Name() == f.Name+"Status" {
			maps.Copy(object, inner)
			continue
		}
		if event, ok := strings.CutSuffix(key, "unix_ms"); ok {
			key = event + "at"
		} else if f.Type == reflect.TypeFor[time.Duration]() {
			key += "_ms"
		}
		object[key] = value
	}
	return object
}

// enumName returns the name of an enum value in lower case, without the prefix that all values share.
func enumName(e protoreflect.Enum) string {
	prefix := strings.TrimSuffix(string(e.Descriptor().Values().Get(0).Name()), "UNSPECIFIED")
	if e.Number() == 0 {
		return ""
	}
	return strings.ToLower(strings.TrimPrefix(fmt.Sprint(e), prefix))
}
