package config

import (
	"fmt"
	"reflect"
)

// Change is one setting that differs between two configurations.
type Change struct {
	// Path is the setting's key, such as "log.level".
	Path string
	// Reloadable reports whether the change can be applied without a restart.
	Reloadable bool
	text       string
	field      field
}

// String formats the setting with its old and new values. It omits the values of the cluster key.
func (c Change) String() string { return c.text }

// Apply copies the changed setting between configurations.
func (c Change) Apply(to, from *Config) {
	v := reflect.ValueOf(to).Elem().FieldByIndex(c.field.index)
	v.Set(reflect.ValueOf(c.field.get(from)))
}

// Changes lists the settings that differ, in the order of the fields of [Config].
func Changes(old, updated *Loaded) []Change {
	var out []Change
	for _, f := range fields() {
		before, after := f.get(&old.Config), f.get(&updated.Config)
		c := Change{
			Path: f.path, Reloadable: f.reloadable, field: f,
			text: fmt.Sprintf("%s: %s -> %s", f.path, formatValue(before), formatValue(after)),
		}
		if f.path == "cluster_key" {
			c.text = f.path // never log the key
		}
		if !reflect.DeepEqual(before, after) {
			out = append(out, c)
		}
	}
	return out
}

// formatValue formats a value for a log message.
func formatValue(v any) string {
	if s := fmt.Sprint(v); s != "" {
		return s
	}
	return "unset"
}
