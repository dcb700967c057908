//go:build system

package sim

import (
	"fmt"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// pin pins a prefix to a region and waits until the map has the pin.
func (w *World) pin(t *testing.T, prefix string, region int) {
	t.Helper()
	w.faults.proposeWithRetry(0, &placementv1.SetPinRequest{
		Prefix: prefix, Region: regionNames[region], Actor: "simadmin",
	})
	if !w.Until(20*second, func() bool { return placement.HomeOf(w.maps.newest, prefix) == regionNames[region] }) {
		t.Fatalf("%q is not pinned: %s", prefix, w.clusterStatus())
	}
}

// awaitRehomed waits until all names are in their home regions.
func (w *World) awaitRehomed(t *testing.T, within Time) {
	t.Helper()
	if !w.Until(within, w.rehomed) {
		t.Fatalf("names are still misplaced after %v: %s; %v", within, w.final.pendingPlacement(), w.problems)
	}
}

// TestPartitionedRegionServesLocalNames checks that both sides of a region partition keep granting their own
// locks, with or without a meta shard quorum. A lock held across the partition expires and passes to its
// waiter.
func TestPartitionedRegionServesLocalNames(t *testing.T) {
	for _, meta := range []bool{true, false} {
		w := scenario(t, Config{Seed: 400, Regions: 2, Driver: true})
		w.pin(t, "us/", 1)
		w.awaitRehomed(t, 20*second)
		w.Run(3 * second) // the gateways fetch the new map
		eu, us := w.AddClientIn(0), w.AddClientIn(1)
		far := w.Lock(us.Open(10*second), exclusive("eu/far", 0), 5*second)
		near := w.Lock(us.Session, exclusive("us/near", 0), 5*second)
		next := eu.Open(10 * second).Acquire(exclusive("eu/far", Wait))
		heal := func() {}
		if meta {
			heal = w.CutRegion(1, true, true)
		} else {
			w.faults.breakMetaQuorum(faultArgs{duration: 60 * second})
			w.Run(3 * second) // allow for an election
		}
		for i := range 25 {
			for region, c := range []*Client{eu, us} {
				if g := w.Lock(c.Session, exclusive(fmt.Sprintf("%s/%d", regionNames[region], i), 0),
					second); g.State != Held {
					t.Fatalf("meta quorum %v: at %v, region %s did not grant a local lock",
						meta, w.Now(), regionNames[region])
				}
			}
			w.Run(2 * second)
		}
		if far.Protected() || next.State != Held {
			t.Errorf("meta quorum %v: got remote hold protected %v and waiter state %d, want false and Held",
				meta, far.Protected(), next.State)
		}
		if !near.Protected() {
			t.Errorf("meta quorum %v: a local hold was lost: %v", meta, near.Lost)
		}
		heal()
		w.Run(15 * second)
		if g := w.Lock(us.Session, exclusive("eu/again", 0), 2*second); g.State != Held {
			t.Errorf("meta quorum %v: a cross-region acquire failed after the partition healed", meta)
		}
		end(t, w)
	}
}

// TestRehomingPreservesHoldsAndWaits pins contended locks to another region and some of them back. Holds and
// queue order must survive, even if the balancer is paused or the placement driver crashes.
func TestRehomingPreservesHoldsAndWaits(t *testing.T) {
	for _, fault := range []struct {
		name string
		do   func(w *World)
	}{
		{"no fault", func(*World) {}},
		{"balancer paused", func(w *World) {
			w.faults.setPausedBy("simadmin")
		}},
		{"driver crashes", func(w *World) {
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
		w := scenario(t, Config{Seed: 410, Regions: 2, Shards: 2, Driver: true, SpanNames: 3})
		var held, next, last []*Grant
		for k := range 12 {
			for i, list := range []*[]*Grant{&held, &next, &last} {
				*list = append(*list, w.Lock(w.AddClientIn((k+i)%2).Open(20*second), exclusive(fmt.Sprint("job/", k),
					Wait), second))
			}
		}
		fault.do(w)
		w.pin(t, "job/", 1)
		w.awaitRehomed(t, 60*second)
		w.pin(t, "job/1", 0)
		w.awaitRehomed(t, 60*second)
		for k, g := range held {
			region := placement.ShardByID(w.maps.newest, uint32(w.shardOf(g.Req.Name))).Region
			if back := k == 1 || k >= 10; back != (region == "eu") {
				t.Errorf("%s: %s is in %s", fault.name, g.Req.Name, region)
			}
		}
		for _, g := range held {
			if !g.Protected() {
				t.Errorf("%s: %s was lost: %v", fault.name, g.Req.Name, g.Lost)
			}
		}
		for _, order := range [][2][]*Grant{{held, next}, {next, last}} {
			for i, g := range order[0] {
				waiter := order[1][i]
				g.Release()
				if !w.Until(2*second, func() bool { return waiter.State == Held }) || waiter.Token <= g.Token {
					t.Fatalf("%s: %s: after token %d, the next waiter has state %d and token %d; want Held with a "+
						"greater token", fault.name, g.Req.Name, g.Token, waiter.State, waiter.Token)
				}
			}
		}
		w.faults.setPausedBy("")
		end(t, w)
	}
}

// TestNewRegion pins a held lock to a region that has just joined and has no shard yet.
func TestNewRegion(t *testing.T) {
	w := scenario(t, Config{Seed: 420, Driver: true})
	g := w.Lock(w.AddClient().Open(10*second), exclusive("job/1", 0), 5*second)
	for range 3 {
		n := w.addNode(1)
		if !w.Until(10*second, n.running) {
			t.Fatal("a node did not join")
		}
	}
	w.pin(t, "job/", 1)
	w.awaitRehomed(t, 120*second)
	s := placement.ShardByID(w.maps.newest, uint32(w.shardOf("job/1")))
	if s.Region != "us" || len(s.Replicas) != 3 || !g.Protected() {
		t.Errorf("got shard %d in %s with %d replicas, protected %v; want us, 3 replicas, true",
			s.Id, s.Region, len(s.Replicas), g.Protected())
	}
	for _, r := range s.Replicas {
		if n := placement.NodeByID(w.maps.newest, r.Node); n.Region != "us" || !placement.Active(n) {
			t.Errorf("got a replica on %v, want an active node in us", n)
		}
	}
	end(t, w)
}

// TestLocksSurviveRegion fails the home region of a pin, which also has the meta shard's leader. The clients of the
// other regions keep their holds and queue positions, and the leader returns with the region.
func TestLocksSurviveRegion(t *testing.T) {
	for _, failure := range []string{"crash", "host crash", "partition"} {
		for seed := range uint64(max(1, *seedsFlag/5)) {
			t.Run(fmt.Sprint(failure, "/", seed), func(t *testing.T) { testLocksSurviveRegion(t, failure, seed) })
		}
	}
}

func testLocksSurviveRegion(t *testing.T, failure string, seed uint64) {
	w := scenario(t, Config{Seed: 430 + seed, Regions: 3, Driver: true, Embedded: true})
	open := func(region int) *Session { return w.AddClientIn(region).Open(defaultTTL) }
	eu, us, ap := open(0), open(1), open(2)
	lock := func(s *Session, name string) *Grant { return w.Lock(s, exclusive(name, Wait), second) }
	setGoal := func(survivesRegion bool) {
		w.faults.proposeWithRetry(0, &placementv1.SetPinRequest{
			Prefix: "primary/", Region: "eu", SurvivesRegion: &survivesRegion, Actor: "simadmin",
		})
		mustReach(t, w, 30*second, func() bool {
			return placement.PinOf(w.maps.newest, "primary/").SurvivesRegion == survivesRegion && w.rehomed()
		})
	}
	leadsAtHome := func() bool {
		l := w.leader(w.shardOf("primary/kept"))
		return l != nil && l.p.region == 0
	}
	kept, local := lock(us, "primary/kept"), lock(eu, "local")
	lost, next, last := lock(eu, "primary/lost"), lock(ap, "primary/lost"), lock(us, "primary/lost")
	setGoal(true)
	w.Run(2*second + w.upTo(4*second))
	if g := w.Lock(eu, exclusive("primary/near", 0), 3*w.maxWANRTT()/2); g.State != Held {
		t.Error("an acquire in the home region took more than 1.5 round trips")
	}

	var heal func()
	if failure == "partition" {
		heal = w.CutRegion(0, true, true)
	} else {
		heal = w.CrashRegion(0, failure == "host crash")
	}
	failedAt, isolated := w.now, eu.Acquire(exclusive("primary/isolated", Wait))
	if g := w.Lock(us, exclusive("primary/new", Wait), 5*second); g.State != Held {
		t.Error("no grant within 5 s of the failure")
	}
	mustReach(t, w, failedAt+defaultTTL+5*second-w.now, func() bool { return next.State == Held })
	if lost.Protected() || isolated.State == Held || last.State != Pending {
		t.Errorf("got states %d and %d in the lost region, and %d of the last waiter", lost.State, isolated.State,
			last.State)
	}
	w.Run(defaultTTL)
	if failure == "partition" && !local.Protected() {
		t.Errorf("the isolated region lost its own lock: %v", local.Lost)
	}

	heal()
	mustReach(t, w, 120*second, leadsAtHome)
	setGoal(false)
	if !kept.Protected() || !next.Protected() {
		t.Errorf("a hold outside the failed region was lost: %v, %v", kept.Lost, next.Lost)
	}
	end(t, w)
}

// TestRenewalAwaitsDistantQuorum renews a short TTL by a search, with regions 300 ms apart. In the home region, a local
// shard responds long before the one that spans regions. In the others, the search takes four round trips.
func TestRenewalAwaitsDistantQuorum(t *testing.T) {
	c := Config{Seed: 440, Regions: 3, Driver: true}
	for i := range c.WANLatency {
		c.WANLatency[i] = [maxRegions]Time{150 * ms, 150 * ms, 150 * ms}
	}
	w := scenario(t, c)
	w.faults.proposeWithRetry(0, &placementv1.SetPinRequest{
		Prefix: "primary/", Region: "eu", SurvivesRegion: new(true), Actor: "simadmin",
	})
	mustReach(t, w, 60*second, func() bool { return len(w.maps.newest.Pins) == 2 && w.rehomed() })
	w.Run(3 * second)
	for region := range 2 {
		client := w.AddClientIn(region)
		client.scripted = true
		client.openCurl(2500 * ms)
		w.Run(second)
		u := client.curlSession
		u.timeoutSlack = 2 * second
		u.acquire(exclusive(fmt.Sprint("local/", region), second), true).onGranted = func(*curlHold) {}
		u.acquire(exclusive(fmt.Sprint("primary/", region), second), true).onGranted = func(*curlHold) {}
		w.Run(second)
		var got *lockv1.KeepAliveResponse
		u.keepAlive(u.gateway(), nil, func(r *lockv1.KeepAliveResponse, _ []*curlHold) { got = r })
		w.Run(3 * second)
		if len(got.GetHolds()) != 2 {
			t.Errorf("in %s: got %v, want both holds", regionNames[region], got)
		}
	}
}
