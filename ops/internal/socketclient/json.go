package socketclient

import (
	"encoding/json"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// This file converts between messages and the JSON of the HTTP API. Unlike protojson, that API has integers as numbers,
// short names for the values of enums, and the fields of HoldOptions as members of the request.

func appendObject(b []byte, m protoreflect.Message) []byte {
	return closeList(appendMembers(append(b, '{'), m), '}')
}

// closeList ends an array or object in which a comma follows each element.
func closeList(b []byte, bracket byte) []byte {
	if b[len(b)-1] == ',' {
		b = b[:len(b)-1]
	}
	return append(b, bracket)
}

func appendMembers(b []byte, m protoreflect.Message) []byte {
	for f, v := range m.Range {
		if f.Name() == "options" {
			b = appendMembers(b, v.Message())
			continue
		}
		b = append(append(append(b, '"'), f.Name()...), `":`...)
		b = append(appendField(b, f, v), ',')
	}
	return b
}

func appendField(b []byte, f protoreflect.FieldDescriptor, v protoreflect.Value) []byte {
	switch {
	case f.IsMap():
		b = append(b, '{')
		for key, value := range v.Map().Range {
			b = append(appendString(b, key.String()), ':')
			b = append(appendValue(b, f.MapValue(), value), ',')
		}
		return closeList(b, '}')
	case f.IsList():
		b = append(b, '[')
		for i := range v.List().Len() {
			b = append(appendValue(b, f, v.List().Get(i)), ',')
		}
		return closeList(b, ']')
	}
	return appendValue(b, f, v)
}

func appendValue(b []byte, f protoreflect.FieldDescriptor, v protoreflect.Value) []byte {
	switch f.Kind() {
	case protoreflect.MessageKind:
		return appendObject(b, v.Message())
	case protoreflect.StringKind:
		return appendString(b, v.String())
	case protoreflect.EnumKind:
		return appendString(b, shortName(f.Enum().Values().ByNumber(v.Enum())))
	case protoreflect.BoolKind:
		return strconv.AppendBool(b, v.Bool())
	default: // requests have no other type
		return strconv.AppendUint(b, v.Uint(), 10)
	}
}

func appendString(b []byte, s string) []byte {
	quoted, _ := json.Marshal(s) // cannot fail
	return append(b, quoted...)
}

// shortName returns "held" for HOLD_STATE_HELD.
func shortName(v protoreflect.EnumValueDescriptor) string {
	unspecified := v.Parent().(protoreflect.EnumDescriptor).Values().Get(0).Name()
	return strings.ToLower(string(v.Name()[len(unspecified)-len("UNSPECIFIED"):]))
}

// storeObject skips the members for which m has no field of the same name and type.
func storeObject(m protoreflect.Message, object map[string]any) {
	for name, member := range object {
		f := m.Descriptor().Fields().ByName(protoreflect.Name(name))
		switch {
		case f == nil:
		case f.IsList():
			elements, _ := member.([]any)
			list := m.Mutable(f).List()
			for _, element := range elements {
				if v := valueOf(f, element, list.NewElement()); v.IsValid() {
					list.Append(v)
				}
			}
		default:
			if v := valueOf(f, member, m.NewField(f)); v.IsValid() {
				m.Set(f, v)
			}
		}
	}
}

// valueOf converts a value from encoding/json, given an empty value of its field. The result is invalid if the types
// differ. A float64 is exact, because the integers of a response have at most 53 bits.
func valueOf(f protoreflect.FieldDescriptor, decoded any, empty protoreflect.Value) protoreflect.Value {
	switch v := decoded.(type) {
	case map[string]any:
		if f.Kind() == protoreflect.MessageKind {
			storeObject(empty.Message(), v)
			return empty
		}
	case string:
		if f.Kind() == protoreflect.StringKind {
			return protoreflect.ValueOfString(v)
		} else if f.Kind() == protoreflect.EnumKind {
			return enumOf(f.Enum().Values(), v)
		}
	case bool:
		if f.Kind() == protoreflect.BoolKind {
			return protoreflect.ValueOfBool(v)
		}
	case float64:
		if f.Kind() == protoreflect.Uint64Kind {
			return protoreflect.ValueOfUint64(uint64(v))
		} else if f.Kind() == protoreflect.Uint32Kind {
			return protoreflect.ValueOfUint32(uint32(v))
		}
	}
	return protoreflect.Value{}
}

func enumOf(values protoreflect.EnumValueDescriptors, name string) protoreflect.Value {
	for i := range values.Len() {
		if v := values.Get(i); shortName(v) == name {
			return protoreflect.ValueOfEnum(v.Number())
		}
	}
	return protoreflect.Value{}
}
