package shard

import (
	"errors"
	"fmt"
	"math/rand"
	"strings"
	"testing"
)

// randomSelector draws from few prefixes and hash ranges, so that selectors often nest, abut and overlap.
func randomSelector(rng *rand.Rand) Selector {
	const step = 1 << 62
	word := func(limit int) string {
		b := make([]byte, rng.Intn(limit+1))
		for i := range b {
			b[i] = "ab"[rng.Intn(2)]
		}
		return string(b)
	}
	s := Selector{Prefix: word(2)}
	for range rng.Intn(3) {
		s.Excluded = append(s.Excluded, s.Prefix+"ab"[:1+rng.Intn(2)]+word(2))
	}
	first := uint64(rng.Intn(4))
	s.HashFirst = first * step
	s.HashLast = (first+uint64(rng.Intn(int(4-first))))*step + (step - 1)
	return s
}

func sampleNames() []string {
	out := []string{""}
	for i := 0; i < len(out); i++ {
		if len(out[i]) < 5 {
			out = append(out, out[i]+"a", out[i]+"b", out[i]+"c")
		}
	}
	return out[1:]
}

// TestSelectorAlgebra checks the set operations against the membership of a few hundred sample names.
func TestSelectorAlgebra(t *testing.T) {
	rng := rand.New(rand.NewSource(1))
	names := sampleNames()
	owners := func(list []Selector, name string) (n int) {
		for _, s := range list {
			if s.Contains(name) {
				n++
			}
		}
		return n
	}
	in := func(b bool) int {
		if b {
			return 1
		}
		return 0
	}
	joined := 0
	for range 1500 {
		a, b := randomSelector(rng), randomSelector(rng)
		if a.wellFormed() != nil || b.wellFormed() != nil {
			t.Fatal(a, b)
		}
		rest, common := a.subtract(b), false
		both, any := a.Intersect(b)
		var list []Selector // a set made of several selectors
		for range 4 {
			s := randomSelector(rng)
			list = Without(list, s)
			n := len(list)
			list = With(list, s)
			joined += in(len(list) <= n)
		}
		less, whole := Without(list, b), Covers(list, b)
		for _, name := range names {
			x, y := a.Contains(name), b.Contains(name)
			common = common || x && y
			if (any && both.Contains(name)) != (x && y) {
				t.Fatalf("%+v and %+v: %q in both: %v, by %+v", a, b, name, x && y, both)
			}
			if got := owners(rest, name); got != in(x && !y) {
				t.Fatalf("%+v less %+v: %q is in %d of %+v", a, b, name, got, rest)
			}
			if a.clone().Contains(name) != x {
				t.Fatalf("%+v: its clone differs at %q", a, name)
			}
			was := owners(list, name)
			if was > 1 || owners(less, name) != in(was == 1 && !y) {
				t.Fatalf("%+v less %+v: %q is in %d of %+v", list, b, name, owners(less, name), less)
			}
			if whole && y && was == 0 {
				t.Fatalf("%+v doesn't cover %+v: %q", list, b, name)
			}
		}
		if common && !a.Overlaps(b) || a.Overlaps(b) != b.Overlaps(a) ||
			(len(a.subtract(b)) == 0) != Covers([]Selector{b}, a) {
			t.Fatalf("%+v and %+v: overlaps is wrong", a, b)
		}
		if Covers(less, b) || !Covers(With(less, b), b) {
			t.Fatalf("%+v: wrong coverage after Without or With", b)
		}
	}
	if joined == 0 {
		t.Fatal("nothing was ever joined")
	}
}

// TestSelectorsJoinAgain checks that removing spans and adding them back, in any order, yields the original
// selector.
func TestSelectorsJoinAgain(t *testing.T) {
	rng := rand.New(rand.NewSource(2))
	whole := Selector{Excluded: []string{"us/"}, HashLast: maxHash}
	var parts []Selector
	for i := range uint64(16) {
		parts = append(parts, Selector{
			Prefix: "eu/", Excluded: []string{"eu/x"}, HashFirst: i << 60, HashLast: i<<60 + (1<<60 - 1),
		})
	}
	list := []Selector{whole}
	for _, i := range rng.Perm(16) {
		list = Without(list, parts[i])
	}
	if len(list) != 2 || Covers(list, parts[3]) {
		t.Fatal(list)
	}
	for _, i := range rng.Perm(16) {
		list = With(list, parts[i])
	}
	if len(list) != 1 || !list[0].equal(&whole) {
		t.Fatal(list)
	}
}

func TestSelectorValidate(t *testing.T) {
	for _, c := range []struct {
		s    Selector
		want string
	}{
		{Selector{HashFirst: 2, HashLast: 1}, "hash_first must not be above"},
		{Selector{Prefix: "a", Excluded: []string{"a"}}, "longer than its prefix"},
		{Selector{Prefix: "a", Excluded: []string{"bc"}}, "begin with it"},
		{Selector{Prefix: strings.Repeat("a", MaxSelector+1)}, fmt.Sprint(MaxSelector)},
		{Selector{Prefix: "a", Excluded: []string{"ab"}, HashLast: maxHash}, ""},
	} {
		err := c.s.Validate()
		var rule *RuleError
		if c.want == "" && err != nil ||
			c.want != "" && (!errors.As(err, &rule) || !strings.Contains(rule.Rule, c.want)) {
			t.Errorf("%.40v: %v", c.s, err)
		}
	}
}
