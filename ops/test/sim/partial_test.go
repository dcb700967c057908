//go:build system

package sim

import (
	"fmt"
	"slices"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/sample"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// spanningShard starts three regions, and returns the shard of the prefix "primary/". It has up to five voters, and
// its leader is in the given region. Region 0 has the placement driver.
func spanningShard(t *testing.T, seed uint64, nodes, home int, rtt Time) (*World, shard.ID) {
	t.Helper()
	c := Config{Seed: seed, Regions: 3, Nodes: nodes, Driver: true, Embedded: true}
	for i := range c.WANLatency {
		c.WANLatency[i] = [maxRegions]Time{rtt / 2, rtt / 2, rtt / 2}
	}
	w := scenario(t, c)
	w.faults.proposeWithRetry(0, &placementv1.SetPinRequest{
		Prefix: "primary/", Region: regionNames[home], SurvivesRegion: new(true), Actor: "simadmin",
	})
	for range 180 {
		w.Run(second)
		m, id := w.maps.newest, w.shardOf("primary/x")
		if l := w.leader(id); l != nil && l.p.region == home && placement.ShardByID(m, uint32(id)).SurvivesRegion &&
			len(w.nodesOf(id)) == min(nodes, 5) && placement.OperatorOf(m, uint32(id)) == nil &&
			len(m.Migrations) == 0 {
			return w, id
		}
	}
	t.Fatalf("the pin has not taken effect: %s; %v", w.clusterStatus(), w.problems)
	return nil, 0
}

var _ = sample.Add(TestRecurringPausesDoNotPreventExpiry)

// TestRecurringPausesDoNotPreventExpiry pauses the home node of a pin twice in every period. The period is shorter than
// the TTL of a dead holder, and long enough for the leadership to return.
func TestRecurringPausesDoNotPreventExpiry(t *testing.T) {
	const ttl = 45 * second
	for _, c := range []struct{ pause, period Time }{
		{600 * ms, 37 * second}, {600 * ms, 43 * second}, {1500 * ms, 44 * second},
	} {
		t.Run(fmt.Sprintf("%v every %v", c.pause, c.period), func(t *testing.T) {
			w, _ := spanningShard(t, 1, 3, 1, 80*ms)
			w.Run(60 * second) // leaders return only to a node that has been up for that long
			lock := func(region int, name string) *Grant {
				return w.Lock(w.AddClientIn(region).Open(ttl), exclusive(name, Wait), 2*second)
			}
			dead, standby, live := lock(1, "primary/db"), lock(0, "primary/db"), lock(2, "primary/other")
			expectProtected(t, w, []*Grant{dead, live})
			dead.s.c.Kill(true)
			diedAt := w.now
			pauseTwice := func() { w.after(2*c.pause, w.Stutter(2, c.pause, 200*ms)) }
			w.after(10*second, func() {
				pauseTwice()
				w.every(c.period, pauseTwice)
			})
			if !w.Until(2*ttl+20*second, standby.Protected) {
				t.Fatalf("the standby still waits after %v; %v", w.now-diedAt, w.problems)
			}
			t.Logf("the lock passed on after %v", w.now-diedAt)
			expectProtected(t, w, []*Grant{live})
		})
	}
}

// lossCase describes packet loss around the leader of a shard.
type lossCase struct {
	// layout has the voters by region. With one region, the leader's node loses packets, and otherwise its region.
	layout    string
	rtt       Time
	percent   int
	direction string // "out", "in" or "both"
}

var _ = sample.Add(TestPacketLoss)

// TestPacketLoss checks that a partial failure is never worse than a total one. The clients on the side of the healthy
// quorum keep their holds if the leader is cut off, so they must also keep them if it loses only some packets.
func TestPacketLoss(t *testing.T) {
	for _, c := range []lossCase{
		{"1,1,1", 80 * ms, 30, "both"}, {"2,2,1", 80 * ms, 30, "both"}, {"1,1,1", 80 * ms, 50, "out"},
		{"3", ms, 50, "both"},
	} {
		c.run(t, 0, 4)
	}
}

// TestPacketLossTable is TestPacketLoss for all combinations. It runs each once per 100 of the flag -seeds.
func TestPacketLossTable(t *testing.T) {
	var seed uint64
	for _, c := range []lossCase{
		{layout: "3", rtt: ms},
		{layout: "1,1,1", rtt: 20 * ms}, {layout: "1,1,1", rtt: 80 * ms}, {layout: "1,1,1", rtt: 200 * ms},
		{layout: "2,2,1", rtt: 20 * ms}, {layout: "2,2,1", rtt: 80 * ms}, {layout: "2,2,1", rtt: 200 * ms},
	} {
		for _, c.percent = range []int{5, 15, 30, 50, 80, 100} {
			for _, c.direction = range []string{"both", "out", "in"} {
				c.run(t, seed, max(1, *seedsFlag/100))
				seed++
			}
		}
	}
}

func (c lossCase) run(t *testing.T, first uint64, seeds int) {
	for i := range uint64(seeds) {
		seed := *firstFlag + first + i
		t.Run(fmt.Sprintf("%s/%v/%d%%/%s/%d", c.layout, c.rtt, c.percent, c.direction, seed), func(t *testing.T) {
			c.check(t, seed)
		})
	}
}

// start returns a cluster, the shard of the prefix "primary/", and the hosts that will lose packets.
func (c lossCase) start(t *testing.T, seed uint64) (_ *World, _ shard.ID, impaired func(*proc) bool) {
	if c.layout == "3" {
		w := scenario(t, Config{Seed: seed, Latency: c.rtt / 2, Driver: true, Embedded: true})
		leader := w.leader(1).p
		return w, 1, func(p *proc) bool { return p == leader }
	}
	home := int(seed / 2 % 2)
	w, id := spanningShard(t, seed, map[string]int{"1,1,1": 3, "2,2,1": 7}[c.layout], home, c.rtt)
	return w, id, func(p *proc) bool { return p.region == home }
}

func (c lossCase) check(t *testing.T, seed uint64) {
	const holders = 20
	w, id, impaired := c.start(t, seed)
	home := w.leader(id).p.region
	var held []*Grant
	for i := range holders {
		s := w.AddClientIn((home + 1 + i%2) % w.cfg.Regions).Open(defaultTTL)
		held = append(held, s.Acquire(exclusive(fmt.Sprint("primary/", i), 0)))
		w.Run(defaultTTL / 3 / holders) // the fault meets every phase of a renewal
	}
	if seed%2 == 1 { // otherwise the shard is quiescent
		w.every(500*ms, func() {
			held[0].s.Acquire(exclusive(fmt.Sprint("primary/busy/", w.now), 0)).onGranted = (*Grant).Release
		})
	}
	w.Run(defaultTTL / 2)
	expectProtected(t, w, held)

	began, term, replaced := w.now, w.term(id), "never"
	w.losePacketsAround(impaired, float64(c.percent)/100, c.direction != "in", c.direction != "out")
	// The fault lasts long enough for the placement driver to return the leadership.
	for w.now < began+100*second && len(w.problems) == 0 {
		w.Run(100 * ms)
		if l := w.leader(id); l != nil && !impaired(l.p) && replaced == "never" {
			replaced = fmt.Sprint("after ", w.now-began)
		}
	}
	if len(w.problems) > 0 {
		t.Errorf("%v into the fault: %.200v", (w.now - began).Round(ms), w.problems[0])
	} else {
		expectProtected(t, w, held)
	}
	t.Logf("leader replaced: %s; %d further terms", replaced, max(w.term(id), term)-term)
}

var _ = sample.Add(TestPausingLeaderWithRecoveredFollower)

// TestPausingLeaderWithRecoveredFollower lets a leader run only for moments, in which its heartbeats can prevent an
// election. One follower has recovered from a failure of its own, so it would rather not lead yet.
func TestPausingLeaderWithRecoveredFollower(t *testing.T) {
	for seed, pause := range []Time{950 * ms, 1170 * ms, 1300 * ms} {
		t.Run(pause.String(), func(t *testing.T) {
			w := scenario(t, Config{Seed: uint64(seed), Shards: 14, Embedded: true, Latency: 36 * ms, Jitter: 17 * ms})
			w.nodes[2].disk.low = true
			w.Run(5 * second)
			w.nodes[2].disk.low = false
			w.Run(second)
			held := renewedHolds(w, 50) // takes long enough to separate the failures
			if !w.leads(1) {
				t.Fatal("node 1 leads no shard")
			}
			w.Stutter(1, pause, 55*ms)
			w.Run(defaultTTL)
			if slices.ContainsFunc(w.allShards(), func(id shard.ID) bool { return w.Leader(id) <= 1 }) {
				t.Errorf("the other nodes do not lead all shards: %.300s", w.clusterStatus())
			}
			w.Run(defaultTTL)
			expectProtected(t, w, held)
		})
	}
}
