package httpjson

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
)

// object is a JSON object that keeps the order of its members.
type object []member

// member is omitted if its value is nil. A value is an object, a list of them, or a bool, strings or integers.
type member struct {
	key   string
	value any
}

func (o object) appendTo(b []byte) []byte {
	b, comma := append(b, '{'), ""
	for _, m := range o {
		if m.value != nil {
			b = append(append(append(b, comma...), '"'), m.key...) // no key needs escaping
			b, comma = appendValue(append(b, `":`...), m.value), ","
		}
	}
	return append(b, '}')
}

func appendValue(b []byte, value any) []byte {
	switch v := value.(type) {
	case bool:
		return strconv.AppendBool(b, v)
	case uint64:
		return strconv.AppendUint(b, v, 10)
	case object:
		return v.appendTo(b)
	case []object:
		b, comma := append(b, '['), ""
		for _, o := range v {
			b, comma = o.appendTo(append(b, comma...)), ","
		}
		return append(b, ']')
	}
	text, _ := json.Marshal(value) // cannot fail for the types of a member
	return append(b, text...)
}

func each[T any](items []T, shape func(T) object) (list []object) {
	for _, item := range items {
		list = append(list, shape(item))
	}
	return list
}

func onlyIf(present bool, value any) any {
	if present {
		return value
	}
	return nil
}

func nonzero[T comparable](value T) any { return onlyIf(value != *new(T), value) }

func enumName(value fmt.Stringer, prefix string) string {
	return strings.ToLower(strings.TrimPrefix(value.String(), prefix))
}
