package redislock

import (
	"fmt"
	"strings"
	"testing"
)

// The tests that need a server are in ops/test/e2e.

func newBackend(t *testing.T, primaries ...string) *Backend {
	t.Helper()
	b, err := New(Config{Primaries: primaries})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b
}

func TestPrimaryOf(t *testing.T) {
	three, reordered := newBackend(t, "a:1", "b:1", "c:1"), newBackend(t, "c:1", "a:1", "b:1")
	four := newBackend(t, "a:1", "b:1", "c:1", "d:1")
	counts, first := map[string]int{}, ""
	for i := range 4000 {
		name := fmt.Sprint("cache/", i)
		before, after := three.PrimaryOf(name), four.PrimaryOf(name)
		if reordered.PrimaryOf(name) != before {
			t.Fatalf("the primary of %s depends on the order of the primaries", name)
		}
		if after != before && after != "d:1" {
			t.Fatalf("adding d:1 moved %s from %s to %s", name, before, after)
		}
		counts[after]++
		if i < 20 {
			first += after[:1]
		}
	}
	for _, p := range four.primaries {
		if n := counts[p.name]; n < 900 || n > 1100 {
			t.Errorf("%s has %d of 4000 names", p.name, n)
		}
	}
	if want := "abaabbabdaaddabbcbda"; first != want {
		t.Errorf("the hash changed, so old and new clients would not exclude each other: got %s, want %s", first, want)
	}
}

func TestInvalidConfig(t *testing.T) {
	for want, cfg := range map[string]Config{
		"Primaries must not be empty":    {},
		"Primaries[1] must be host:port": {Primaries: []string{"a:1", "b"}},
		`Primaries lists "a:1" twice`:    {Primaries: []string{"a:1", "a:1"}},
		"Primaries[0] must be the name":  {Primaries: []string{""}, Sentinels: []string{"s:1"}},
		"Sentinels[0] must be host:port": {Primaries: []string{"a"}, Sentinels: []string{"s:0"}},
		"must not be negative":           {Primaries: []string{"a:1"}, Timeout: -1},
	} {
		if _, err := New(cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestErrorOmitsPasswordOfURL(t *testing.T) {
	_, err := New(Config{Primaries: []string{"redis://:secret@r:6379"}})
	if err == nil || strings.Contains(err.Error(), "secret") {
		t.Errorf("got %v", err)
	}
}
