package sim

import (
	"fmt"
	"testing"

	"github.com/mortise-lock/mortise/placement"
)

// pin says where the names of a prefix belong, until the map says so, too.
func (w *World) pin(t *testing.T, prefix string, region int) {
	t.Helper()
	w.insist(0, placement.SetPin{Prefix: prefix, Region: regionNames[region], By: "somebody"})
	if !w.Until(20*second, func() bool { return placement.HomeOf(w.maps.newest, prefix) == regionNames[region] }) {
		t.Fatalf("%q is not pinned: %s", prefix, w.describe())
	}
}

// home waits until all names are where they belong.
func (w *World) home(t *testing.T, within Time) {
	t.Helper()
	if !w.Until(within, w.atHome) {
		t.Fatalf("after %v names are not at home: %s; %v", within, w.restless(), w.problems)
	}
}

// TestRegionAlone: a region that is cut off for a minute goes on locking its own names,
// and so do the others, who have the majority of the meta shard or not. What is held
// across the cut is lost by its holder's clock, and then somebody else's.
func TestRegionAlone(t *testing.T) {
	for _, meta := range []bool{true, false} {
		w := scenario(t, Config{Seed: 400, Regions: 2, Driver: true})
		w.pin(t, "us/", 1)
		w.home(t, 20*second)
		w.Run(3 * second) // the gateways hear of it
		eu, us := w.AddClientIn(0), w.AddClientIn(1)
		far := w.Lock(us.Open(10*second), excl("eu/far", 0), 5*second)
		near := w.Lock(us.Session, excl("us/near", 0), 5*second)
		next := eu.Open(10 * second).Acquire(excl("eu/far", Wait))
		heal := func() {}
		if meta {
			heal = w.CutRegion(1, true, true)
		} else {
			w.noMetaMajority(60 * second)
			w.Run(3 * second) // a leader may have died
		}
		for i := range 25 {
			for region, c := range []*Client{eu, us} {
				if g := w.Lock(c.Session, excl(fmt.Sprintf("%s/%d", regionNames[region], i), 0), second); g.State != Held {
					t.Fatalf("meta shard %v: after %v region %s does not lock its own names", meta, w.Now(), regionNames[region])
				}
			}
			w.Run(2 * second)
		}
		if far.Protected() || next.State != Held {
			t.Errorf("meta shard %v: the holder who is cut off relies on its lock: %v; the next one is in state %d", meta, far.Protected(), next.State)
		}
		if !near.Protected() {
			t.Errorf("meta shard %v: a lock was lost in its own region: %v", meta, near.Lost)
		}
		heal()
		w.Run(15 * second)
		if g := w.Lock(us.Session, excl("eu/again", 0), 2*second); g.State != Held {
			t.Errorf("meta shard %v: the regions do not work together again", meta)
		}
		end(t, w)
	}
}

// TestNamesGoHome: names that are held and waited for, from both regions, go to where
// new pins say, and some of them back. Holders keep their locks, waiters their places;
// whether the cluster's own changes are paused or the driver dies meanwhile.
func TestNamesGoHome(t *testing.T) {
	for _, trouble := range []struct {
		name string
		do   func(w *World)
	}{
		{"calm", func(*World) {}},
		{"changes are paused", func(w *World) { w.insist(0, placement.UpdateBalance{PausedBy: new("somebody")}) }},
		{"drivers die", func(w *World) {
			for i := range 4 {
				w.after(Time(i)*2500*ms, func() {
					if n := w.Leader(0); n != 0 {
						w.Crash(n)
						w.after(second, func() { w.Restart(n) })
					}
				})
			}
		}},
	} {
		w := scenario(t, Config{Seed: 410, Regions: 2, Shards: 2, Driver: true, Slice: 3})
		var held, next, last []*Grant
		for k := range 12 {
			for i, list := range []*[]*Grant{&held, &next, &last} {
				*list = append(*list, w.Lock(w.AddClientIn((k+i)%2).Open(20*second), excl(fmt.Sprint("job/", k), Wait), second))
			}
		}
		trouble.do(w)
		w.pin(t, "job/", 1)
		w.home(t, 60*second)
		w.pin(t, "job/1", 0)
		w.home(t, 60*second)
		for k, g := range held {
			region := placement.ShardByID(w.maps.newest, uint32(w.shardOf(g.Req.Name))).Region
			if back := k == 1 || k >= 10; back != (region == "eu") {
				t.Errorf("%s: %s is in %s", trouble.name, g.Req.Name, region)
			}
		}
		for _, g := range held {
			if !g.Protected() {
				t.Errorf("%s: %s was lost: %v", trouble.name, g.Req.Name, g.Lost)
			}
		}
		for _, order := range [][2][]*Grant{{held, next}, {next, last}} {
			for i, g := range order[0] {
				heir := order[1][i]
				g.Release()
				if !w.Until(2*second, func() bool { return heir.State == Held }) || heir.Token <= g.Token {
					t.Fatalf("%s: %s: after token %d the next one is in state %d with token %d", trouble.name, g.Req.Name, g.Token, heir.State, heir.Token)
				}
			}
		}
		w.insist(0, placement.UpdateBalance{PausedBy: new("")})
		end(t, w)
	}
}

// TestNewRegion: names go to a region that has just joined and has no shard yet.
func TestNewRegion(t *testing.T) {
	w := scenario(t, Config{Seed: 420, Driver: true})
	g := w.Lock(w.AddClient().Open(10*second), excl("job/1", 0), 5*second)
	for range 3 {
		n := w.newcomer(1)
		if !w.Until(10*second, n.running) {
			t.Fatal("a node did not join")
		}
	}
	w.pin(t, "job/", 1)
	w.home(t, 120*second)
	s := placement.ShardByID(w.maps.newest, uint32(w.shardOf("job/1")))
	if s.Region != "us" || len(s.Replicas) != 3 || !g.Protected() {
		t.Errorf("the name is in shard %d of %s with %d replicas, and its holder relies on it: %v", s.Id, s.Region, len(s.Replicas), g.Protected())
	}
	for _, r := range s.Replicas {
		if n := placement.NodeByID(w.maps.newest, r.Node); n.Region != "us" || !placement.Active(n) {
			t.Errorf("a replica is on %v", n)
		}
	}
	end(t, w)
}
