package shard

import (
	"flag"
	"slices"
	"strings"
	"testing"
)

var longFlag = flag.Bool("long", false, "run TestListingCost with 20,000 and two million locks")

// listAll reads up to the given number of pages. It returns their names and the records that the scans visited.
func listAll(t *testing.T, m *Machine, x *Listing, pages int) (names []string, visited int) {
	t.Helper()
	const step = 2000
	for more := true; more && pages > 0; pages-- {
		for done := false; !done; {
			before := x.Scanned()
			done = m.ScanListing(x, step)
			if n := x.Scanned() - before; n > 8*step {
				t.Fatalf("one step visited %d records", n)
			}
		}
		var locks []LockView
		var last string
		locks, last, more = m.ListingPage(x)
		for _, l := range locks {
			names = append(names, l.Name)
		}
		visited, x = visited+x.Scanned(), x.After(last)
	}
	return names, visited
}

// TestListingCost counts the records that each kind of listing visits, in shards whose sizes differ by a factor of ten,
// or of a hundred with -long.
func TestListingCost(t *testing.T) {
	const few, pageSize, allPages = 10, 100, 1 << 30
	sizes := []int{10_000, 100_000}
	if *longFlag {
		sizes = []int{20_000, 2_000_000}
	}
	many, scarce := SessionID{1, 1}, SessionID{1, 2}
	all := func(n int) int { return n }
	exactly := func(n int) func(int) int { return func(int) int { return n } }
	cases := []struct {
		name, prefix, after string
		set                 func(*Listing)
		pages               int
		want                func(locks int) int
		linear              bool // otherwise the cost must not grow
	}{
		{name: "first page", pages: 1, want: exactly(pageSize)},
		{name: "later page", after: "tenant-0500", pages: 1, want: exactly(pageSize)},
		{name: "page of a prefix", prefix: "tenant-07", pages: 1, want: exactly(pageSize)},
		{name: "one name", prefix: name60(7), pages: 1, want: exactly(1)},
		{name: "unused prefix", prefix: "tenant-0500/x", pages: 1, want: exactly(0)},
		{name: "oldest of one name", prefix: name60(7), set: func(x *Listing) { x.Order = ByAge }, pages: 1,
			want: exactly(1)},
		{name: "with waiters", set: func(x *Listing) { x.WithWaiters = true }, pages: 1, want: exactly(few)},
		{name: "small session", set: func(x *Listing) { x.Session = &scarce }, pages: 1, want: exactly(few)},
		{name: "page of a large session", set: func(x *Listing) { x.Session = &many }, pages: 1,
			want: exactly(pageSize)},
		{name: "all pages", pages: allPages, want: all, linear: true},
		{name: "all pages of a session", set: func(x *Listing) { x.Session = &many }, pages: allPages, want: all,
			linear: true},
		{name: "reserved", set: func(x *Listing) { x.ReservedBy = 1 }, pages: allPages, want: exactly(0), linear: true},
		{name: "oldest", set: func(x *Listing) { x.Order = ByAge }, pages: 1, want: exactly(pageSize), linear: true},
		{name: "longest queues", set: func(x *Listing) { x.Order = ByWaiters }, pages: 1, want: exactly(pageSize),
			linear: true},
	}
	for _, restored := range []bool{false, true} {
		small := map[string]int{}
		for _, locks := range sizes {
			r := newRig(t)
			r.m.limits.HoldsPerRegistration = 2_000_000
			r.acquireMany(r.registerSession(many, "many"), 0, locks, 0)
			r.acquireMany(r.registerSession(scarce, "scarce"), 0, few, 1e12)
			if restored {
				r.reload(t)
			}
			for _, c := range cases {
				x := NewListing(c.prefix, c.after, pageSize)
				if c.set != nil {
					c.set(x)
				}
				names, visited := listAll(t, r.m, x, c.pages)
				outside := func(name string) bool { return !strings.HasPrefix(name, c.prefix) || name <= c.after }
				if len(names) != c.want(locks) || !slices.IsSorted(names) || slices.ContainsFunc(names, outside) {
					t.Errorf("%s of %d: got %d names, want %d in order", c.name, locks, len(names), c.want(locks))
				}
				base, measured := small[c.name]
				limit := base + base/4 + 8
				if c.linear {
					limit = base * locks / sizes[0] * 12 / 10
				}
				if measured {
					report := t.Logf
					if visited > limit {
						report = t.Errorf
					}
					report("%s, restored %t: visited %d records among %d locks, and %d among %d; the limit is %d",
						c.name, restored, base, sizes[0], visited, locks, limit)
				}
				small[c.name] = visited
			}
		}
	}
}
