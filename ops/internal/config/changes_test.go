package config

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
)

// For every setting, Changes detects exactly that change, and Apply resolves it.
func TestChangesOfEachSetting(t *testing.T) {
	for _, f := range fields() {
		old := &Loaded{Config: Default()}
		updated := &Loaded{Config: Default()}
		text := "other"
		switch f.typ.Kind() {
		case reflect.Bool:
			text = fmt.Sprint(!f.get(&old.Config).(bool))
		case reflect.Int:
			text = "77"
		}
		if err := f.set(&updated.Config, text); err != nil {
			t.Fatal(err)
		}
		got := Changes(old, updated)
		if len(got) != 1 || got[0].Path != f.path {
			t.Errorf("%s was changed; got %v", f.path, got)
			continue
		}
		got[0].Apply(&old.Config, &updated.Config)
		if left := Changes(old, updated); len(left) != 0 {
			t.Errorf("after applying %s: got changes %v, want none", f.path, left)
		}
	}
}

func TestChangesShowNoKey(t *testing.T) {
	old, updated := &Loaded{Config: Default()}, &Loaded{Config: Default()}
	old.ClusterKey, updated.ClusterKey = "one", "two"
	if got := fmt.Sprint(Changes(old, updated)); got != "[cluster_key]" {
		t.Errorf("got %s", got)
	}
}

// Making a setting reloadable requires code in package server, so the list is pinned here.
func TestReloadableSettings(t *testing.T) {
	var got []string
	for _, f := range fields() {
		if f.reloadable {
			got = append(got, f.path)
		}
	}
	if want := []string{"log.level"}; !slices.Equal(got, want) {
		t.Errorf("got reloadable settings %v, want %v; ops/internal/server must apply each", got, want)
	}
}
