package config

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/proto/textfile"
)

// field describes a leaf setting of Config.
type field struct {
	// path is the key as written in flags and messages: "gateway.grpc".
	path  string
	index []int
	typ   reflect.Type
	// reloadable is true for fields tagged reload:"true".
	reloadable bool
}

// fields lists every setting in the order of the struct.
func fields() []field { return walk(reflect.TypeFor[Config](), "", nil) }

func walk(t reflect.Type, prefix string, index []int) []field {
	var out []field
	for i := range t.NumField() {
		f := t.Field(i)
		path, at := prefix+f.Tag.Get("yaml"), append(append([]int(nil), index...), i)
		if f.Type.Kind() == reflect.Struct {
			out = append(out, walk(f.Type, path+".", at)...)
			continue
		}
		out = append(out, field{path, at, f.Type, f.Tag.Get("reload") == "true"})
	}
	return out
}

// Env returns the name of a setting's environment variable.
func Env(path string) string {
	return "MORTISE_" + strings.ToUpper(strings.ReplaceAll(path, ".", "_"))
}

// Paths lists every setting's key.
func Paths() []string {
	var out []string
	for _, f := range fields() {
		out = append(out, f.path)
	}
	return out
}

// kindName describes a setting's type, for messages and the reference page.
func kindName(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Bool:
		return "true or false"
	case reflect.Int:
		return "an integer"
	case reflect.Slice:
		return "a list of strings"
	default:
		return "a string"
	}
}

func (f field) isPath() bool {
	return strings.HasSuffix(f.path, "_file") || strings.HasSuffix(f.path, "_dir")
}

// set parses text into the setting.
func (f field) set(c *Config, text string) error {
	v := reflect.ValueOf(c).Elem().FieldByIndex(f.index)
	switch f.typ.Kind() {
	case reflect.String:
		if !f.isPath() { // see resolvePath
			text = textfile.Trim(text)
		}
		v.SetString(text)
	case reflect.Bool:
		b, err := textfile.Bool(text)
		if err != nil {
			return fmt.Errorf("%s %w", f.path, err)
		}
		v.SetBool(b)
	case reflect.Int:
		n, err := textfile.Int(text)
		if err != nil {
			return fmt.Errorf("%s %w", f.path, err)
		}
		v.SetInt(n)
	case reflect.Slice:
		var list []string
		for s := range strings.SplitSeq(text, ",") {
			if s = textfile.Trim(s); s != "" {
				list = append(list, s)
			}
		}
		v.Set(reflect.ValueOf(list))
	}
	return nil
}

// get returns the setting's value.
func (f field) get(c *Config) any { return reflect.ValueOf(c).Elem().FieldByIndex(f.index).Interface() }

// didYouMean returns a message suffix that suggests the nearest candidate, or "".
func didYouMean(key string, candidates []string) string {
	if near := nearest(key, candidates); near != "" {
		return "; did you mean " + near + "?"
	}
	return ""
}

// nearest returns the candidate with the smallest edit distance from key, or "" if none is close.
func nearest(key string, candidates []string) string {
	return nearestWithin(len(key)/2, strings.ToLower(key), candidates)
}

func nearestWithin(edits int, key string, candidates []string) (best string) {
	for _, c := range candidates {
		if d := editDistance(key, c); d <= edits {
			best, edits = c, d-1
		}
	}
	return best
}

// Misspelt returns the known environment variable within two edits of the given one, or "" if there is none
// or the given one is itself known. The known variables are those of all settings, plus any further
// arguments.
func Misspelt(variable string, also ...string) string {
	if !strings.HasPrefix(variable, "MORT") {
		return ""
	}
	for _, p := range Paths() {
		also = append(also, Env(p))
	}
	if slices.Contains(also, variable) {
		return ""
	}
	return nearestWithin(2, variable, also)
}

// editDistance returns the edit distance, counting a transposition of adjacent bytes as one edit.
func editDistance(a, b string) int {
	rows := [3][]int{make([]int, len(b)+1), make([]int, len(b)+1), make([]int, len(b)+1)}
	for j := range rows[1] {
		rows[1][j] = j
	}
	for i := 1; i <= len(a); i++ {
		before, last, row := rows[0], rows[1], rows[2]
		row[0] = i
		for j := 1; j <= len(b); j++ {
			change := 1
			if a[i-1] == b[j-1] {
				change = 0
			}
			row[j] = min(last[j]+1, row[j-1]+1, last[j-1]+change)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				row[j] = min(row[j], before[j-2]+1)
			}
		}
		rows[0], rows[1], rows[2] = last, row, before
	}
	return rows[1][len(b)]
}
