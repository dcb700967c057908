package httpjson

import (
	"bytes"
	"encoding/json"
	"iter"
)

// validJSON is one JSON value that json.Valid has accepted, or a value within it, without surrounding space. Its
// methods split it without copying or checking it again, at a fraction of the cost of a json.Decoder.
type validJSON []byte

// parseJSON checks the syntax of b, but not its encoding. The result shares b's memory.
func parseJSON(b []byte) (validJSON, error) {
	if !json.Valid(b) {
		return nil, json.Unmarshal(b, new(json.RawMessage)) // describes the error
	}
	return bytes.TrimSpace(b), nil
}

func (v validJSON) isObject() bool { return len(v) > 0 && v[0] == '{' }
func (v validJSON) isArray() bool  { return len(v) > 0 && v[0] == '[' }
func (v validJSON) isString() bool { return len(v) > 0 && v[0] == '"' }

// elements yields the indexes and values of an array.
func (v validJSON) elements() iter.Seq2[int, validJSON] {
	return func(yield func(int, validJSON) bool) {
		element, rest := cutValue(v[1:])
		for i := 0; element != nil && yield(i, element); i++ {
			element, rest = cutValue(rest)
		}
	}
}

// members yields the unquoted names and the values of an object.
func (v validJSON) members() iter.Seq2[[]byte, validJSON] {
	return func(yield func([]byte, validJSON) bool) {
		for name, rest := cutValue(v[1:]); name != nil; name, rest = cutValue(rest) {
			var member validJSON
			if member, rest = cutValue(rest); !yield(name.unquote(), member) {
				return
			}
		}
	}
}

// unquote returns the content of a string.
func (v validJSON) unquote() []byte {
	if bytes.IndexByte(v, '\\') < 0 {
		return v[1 : len(v)-1]
	}
	var s string
	_ = json.Unmarshal(v, &s) // v is a valid string
	return []byte(s)
}

// cutValue returns the next name or value in the remainder of a valid array or object, or nil at its end.
func cutValue(b []byte) (value validJSON, rest []byte) {
	for isSeparator(b[0]) {
		b = b[1:]
	}
	if isCloser(b[0]) {
		return nil, nil
	}
	end := 0
	for depth := 0; depth > 0 || !isSeparator(b[end]) && !isCloser(b[end]); end++ {
		switch b[end] {
		case '[', '{':
			depth++
		case ']', '}':
			depth--
		case '"':
			for end++; b[end] != '"'; end++ {
				if b[end] == '\\' {
					end++
				}
			}
		}
	}
	return b[:end], b[end:]
}

func isSeparator(c byte) bool { return c <= ' ' || c == ',' || c == ':' }
func isCloser(c byte) bool    { return c == ']' || c == '}' }
