package shard

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

const maxHash = 1<<64 - 1

// evenRoutes divides the hash range evenly among the shards.
func evenRoutes(prefix string, excluded []string, shards ...ID) []Route {
	var out []Route
	n := uint64(len(shards))
	step := maxHash/n + 1
	for i, s := range shards {
		sel := Selector{Prefix: prefix, Excluded: excluded, HashFirst: uint64(i) * step, HashLast: uint64(i+1)*step - 1}
		if i == len(shards)-1 {
			sel.HashLast = maxHash
		}
		out = append(out, Route{Selector: sel, Shard: s})
	}
	return out
}

func TestRouterAgreesWithSelectors(t *testing.T) {
	routes := append(evenRoutes("", []string{"us/"}, 1, 2, 3, 4), evenRoutes("us/", []string{"us/eu-team/"}, 5, 6)...)
	routes = append(routes, evenRoutes("us/eu-team/", nil, 2, 3)...)
	r, err := NewRouter(9, routes)
	if err != nil {
		t.Fatal(err)
	}
	if r.Generation() != 9 {
		t.Fatal(r.Generation())
	}
	seen := map[ID]int{}
	for i := range 3000 {
		for _, p := range []string{"", "us/", "us/eu-team/", "u", "us", "us/eu"} {
			name := fmt.Sprintf("%sx%d", p, i)
			got, ok := r.Route(name)
			if !ok {
				t.Fatal(name)
			}
			seen[got]++
			owners := 0
			for _, ro := range routes {
				if ro.Selector.Contains(name) {
					owners++
					if ro.Shard != got {
						t.Fatalf("%s goes to shard %d, shard %d owns it", name, got, ro.Shard)
					}
				}
			}
			if owners != 1 {
				t.Fatalf("%s has %d owners", name, owners)
			}
		}
	}
	if len(seen) != 6 {
		t.Fatal(seen)
	}
	if _, ok := (*Router)(nil).Route("x"); ok {
		t.Fatal("a nil router routes")
	}
}

func TestRouterOneHotName(t *testing.T) {
	h := HashName("hot")
	routes := []Route{
		{Selector{HashLast: h - 1}, 1}, {Selector{HashFirst: h, HashLast: h}, 2}, {
			Selector{HashFirst: h + 1, HashLast: maxHash}, 3,
		},
	}
	r, err := NewRouter(1, routes)
	if err != nil {
		t.Fatal(err)
	}
	if id, _ := r.Route("hot"); id != 2 {
		t.Fatal(id)
	}
}

func TestRouterRejects(t *testing.T) {
	whole := Selector{HashLast: maxHash}
	for _, c := range []struct {
		routes []Route
		want   string
	}{
		{nil, "no shard owns the hashes from 0x0"},
		{[]Route{{Selector{HashLast: 5}, 1}}, "no shard owns the hashes from 0x6"},
		{[]Route{{Selector{HashFirst: 5, HashLast: maxHash}, 1}}, "from 0x0 to 0x4"},
		{[]Route{{whole, 1}, {Selector{HashFirst: 7, HashLast: 8}, 2}}, "both own hash 0x7"},
		{[]Route{{whole, 1}, {Selector{HashFirst: maxHash, HashLast: maxHash}, 2}}, "both own hash"},
		{[]Route{{Selector{HashFirst: 8, HashLast: 7}, 2}}, "not be above hash_last"},
		{[]Route{{Selector{Prefix: "a", Excluded: []string{"b"}, HashLast: maxHash}, 2}}, "begin with it"},
		{[]Route{{Selector{Excluded: []string{"a"}, HashLast: maxHash}, 1}}, `begin with "a"`},
		{[]Route{{whole, 1}, {Selector{Prefix: "a", HashLast: maxHash}, 2}}, `begin with "a"`},
		{[]Route{{Selector{Prefix: "a", HashLast: maxHash}, 2}}, `begin with "": no shard`},
	} {
		_, err := NewRouter(1, c.routes)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %q", err, c.want)
		}
	}
}

func TestValidateName(t *testing.T) {
	for name, want := range map[string]string{
		"":                                  "1 to 512 bytes",
		"ok":                                "",
		"grüße/名前":                          "",
		strings.Repeat("a", MaxName):        "",
		strings.Repeat("a", MaxName+1):      "1 to 512 bytes",
		"a\nb":                              "control characters",
		"a\x7f":                             "control characters",
		"a\u0085":                           "control characters",
		"a\xff":                             "valid UTF-8",
		"a\xc3":                             "valid UTF-8",
		"replacement \ufffd is a character": "",
	} {
		err := ValidateName(name)
		if want == "" {
			if err != nil {
				t.Errorf("%q: %v", name, err)
			}
			continue
		}
		var rule *RuleError
		if !errors.As(err, &rule) || rule.Field != "name" || !strings.Contains(rule.Rule, want) {
			t.Errorf("%q: %v", name, err)
		}
	}
	// Persisted hash ranges depend on HashName, so it must never change.
	if HashName("a") != 0xd24ec4f1a98c6e5b {
		t.Errorf("HashName(a) = %#x", HashName("a"))
	}
}
