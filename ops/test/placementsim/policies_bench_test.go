//go:build system

package placementsim

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
)

// policies are the schedulers that BenchmarkPolicies compares. Once per second, the "greedy" policy transfers
// the leadership of the busiest node's busiest shard to that shard's least loaded voter.
var policies = []struct {
	name string
	plan func(planner.ClusterState) planner.Plan
}{
	{"nothing", func(planner.ClusterState) planner.Plan { return planner.Plan{} }},
	{"greedy", greedy},
	{"Mortise", planner.Make},
}

func greedy(p planner.ClusterState) planner.Plan {
	work := make(map[uint64]float64)
	for _, s := range p.Map.Shards {
		l := p.Loads.Shard(s.Id)
		work[l.Leader] += l.Fast.Cost()
	}
	var plan planner.Plan
	busiest := make(map[string]uint64)
	for _, n := range p.Map.Nodes {
		if b, ok := busiest[n.Region]; !ok || work[n.Id] > work[b] {
			busiest[n.Region] = n.Id
		}
	}
	hottest := make(map[uint64]uint32)
	for _, s := range p.Map.Shards[1:] {
		l := p.Loads.Shard(s.Id)
		if h, ok := hottest[l.Leader]; l.Leader == busiest[s.Region] &&
			(!ok || l.Fast.Cost() > p.Loads.Shard(h).Fast.Cost()) {
			hottest[l.Leader] = s.Id
		}
	}
	for from, id := range hottest {
		to := from
		for _, r := range placement.ShardByID(p.Map, id).Replicas {
			if l := p.Loads.Shard(id); l.Eligible(r.Node) && work[r.Node] < work[to] {
				to = r.Node
			}
		}
		if from != 0 && to != from {
			plan.Transfers = append(plan.Transfers, planner.Transfer{Shard: id, From: from, To: to})
		}
	}
	return plan
}

// BenchmarkPolicies prints, for each scenario and policy, the time for which a node was saturated, the number of
// changes, and the number of nodes that lead in the end.
//
//	go test -tags system -v -timeout 0 ./ops/test/placementsim -run '^$' -bench Policies
func BenchmarkPolicies(b *testing.B) {
	type rate = func(shard uint32, now time.Duration, leader uint64, since time.Duration) float64
	const begin = 3 * time.Minute // warm-up under steady load
	after := func(before float64, r rate) rate {
		return func(s uint32, now time.Duration, leader uint64, since time.Duration) float64 {
			if now < begin {
				return before
			}
			return r(s, now, leader, since)
		}
	}
	hot := func(is bool) float64 { return 100 + 5000*indicator(is) }
	small, medium, large := map[string]int{"eu": 10}, map[string]int{"ap": 33, "eu": 33, "us": 33},
		map[string]int{"ap": 166, "eu": 166, "us": 166}
	fmt.Println("| scenario | nodes, shards | policy | saturated for | transfers | moves | migrations | " +
		"leading nodes | dead replicas | without leader |")
	fmt.Println("|---|---|---|---|---|---|---|---|---|---|")
	for _, s := range []struct {
		name   string
		nodes  map[string]int
		shards int
		rate   rate
		length time.Duration
		happen func(*Cluster)
	}{
		{"one contended lock", small, 50, after(100, func(uint32, time.Duration, uint64, time.Duration) float64 {
			return 100
		}), time.Hour, func(c *Cluster) {
			c.cfg.HotLocks = func(time.Duration) []HotLock { return []HotLock{{"hot", 300}} }
		}},
		{"one hot shard", small, 50, after(100, func(s uint32, _ time.Duration, _ uint64, _ time.Duration) float64 {
			return hot(s == 1)
		}), time.Hour, nil},
		{"two equal hot shards on one node",
			small, 50, after(100, func(s uint32, _ time.Duration, _ uint64, _ time.Duration) float64 {
				return hot(s < 3 && s > 0)
			}), time.Hour, colocateLeaders},
		{"two hot shards alternating every 20 s",
			small, 50, after(100, func(s uint32, now time.Duration, _ uint64, _ time.Duration) float64 {
				return hot((s == 1 || s == 2) && uint32(now/(20*time.Second))%2 == s-1)
			}), time.Hour, colocateLeaders},
		{"load that appears a minute after a move",
			small, 50, after(100, func(s uint32, now time.Duration, _ uint64, since time.Duration) float64 {
				return hot((s == 1 || s == 2) && (since <= begin || now-since > time.Minute))
			}), time.Hour, colocateLeaders},
		{"Zipf load (1/rank)", small, 200,
			after(100, func(s uint32, _ time.Duration, _ uint64, _ time.Duration) float64 {
				return 3000 / float64(1+s*7919%200)
			}), time.Hour, nil},
		{"a zone is lost for an hour",
			small, 50, after(100, func(uint32, time.Duration, uint64, time.Duration) float64 {
				return 100
			}), 2 * time.Hour, func(c *Cluster) {
				c.Kill(2, 5, 8)
				c.later(time.Hour, func() { c.Start(2, 5, 8) })
			}},
		{"a node flaps every 2 min", small, 50, after(100, func(uint32, time.Duration, uint64, time.Duration) float64 {
			return 100
		}), time.Hour, func(c *Cluster) {
			for at := time.Duration(0); at < 40*time.Minute; at += 4 * time.Minute {
				c.later(at, func() { c.Kill(4) })
				c.later(at+2*time.Minute, func() { c.Start(4) })
			}
		}},
		{"a morning: a third of the shards gets up to 20 times the load in ten minutes",
			medium, 700, after(10, func(s uint32, now time.Duration, _ uint64, _ time.Duration) float64 {
				if s%3 != 0 { // a third of all shards, in every region
					return 10
				}
				return 10 + 190*float64(s*7919%100)/100*math.Min(1, (now-begin).Minutes()/10)
			}), 15 * time.Minute, nil},
		{"a third of the nodes leads everything after a start",
			large, 3333, func(uint32, time.Duration, uint64, time.Duration) float64 {
				return 10
			}, 5 * time.Minute, func(c *Cluster) {
				for _, g := range c.groups[1:] {
					best := g.members[0].node
					for _, m := range g.members {
						best = min(best, m.node) // the node that started first
					}
					c.lead(g, best)
				}
			}},
	} {
		for _, p := range policies {
			c := start(b, Config{Nodes: s.nodes, Shards: s.shards, Load: s.rate, Plan: p.plan})
			c.Run(begin)
			if s.happen != nil {
				s.happen(c)
			}
			c.Result.Reset()
			c.Run(s.length)
			r := c.Result
			fmt.Printf("| %s | %d, %d | %s | %s | %d | %d | %d | %d | %s | %s |\n",
				s.name, len(c.nodes), s.shards*len(s.nodes)+1, p.name, minutes(r.SaturatedSeconds),
				r.Transfers, r.Moves, r.Migrations, c.LeadingNodes(), minutes(r.DownVoterSeconds),
				minutes(r.LeaderlessSeconds))
			for _, v := range r.Violations {
				b.Errorf("%s, %s: %s", s.name, p.name, v)
			}
		}
	}
}

func colocateLeaders(c *Cluster) {
	node := c.groups[1].leader
	for _, m := range c.groups[1].members {
		for _, o := range c.groups[2].members {
			if m.node == o.node {
				node = m.node
			}
		}
	}
	c.lead(c.groups[1], node)
	c.lead(c.groups[2], node)
}

func minutes(seconds int) string {
	if seconds == 0 {
		return "0"
	}
	return strings.TrimSuffix(fmt.Sprintf("%.1f", float64(seconds)/60), ".0") + " min"
}
