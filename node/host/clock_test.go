package host

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

// TestClockSkewIsDiagnosed steps one node's clock in both directions, and asks that node and another.
func TestClockSkewIsDiagnosed(t *testing.T) {
	t.Parallel()
	var offset atomic.Int64
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		if i == 2 {
			cfg.Wall = func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
		}
	})
	c.init(1)
	c.ready()
	for d, want := range map[time.Duration]string{time.Hour: "ahead of", -time.Minute: "behind"} {
		offset.Store(int64(d))
		c.expectFinding(diagnosis.ClockSkew, func(found []diagnosis.Finding) bool {
			return len(found) == 1 && found[0].Object == c.nodes[2].proc.Config.Name &&
				strings.Contains(found[0].Cause, want)
		})
	}
	offset.Store(0)
	c.expectFinding(diagnosis.ClockSkew, func(found []diagnosis.Finding) bool { return len(found) == 0 })
}

// TestTokensIgnoreOneWrongClock lets each node lead while one node's clock is wrong by years, from before the init.
func TestTokensIgnoreOneWrongClock(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for _, offset := range []time.Duration{10 * year, -10 * year} {
		t.Run(fmt.Sprint(int64(offset/year), " years"), func(t *testing.T) {
			t.Parallel()
			c := newManualCluster(t, 3, func(i int, cfg *Config) {
				cfg.InjectedMaps = false
				if i == 0 {
					cfg.Wall = func() time.Time { return time.Now().Add(offset) }
				}
			})
			m, g := c.init(1), &testGateway{c: c}
			for i, n := range c.nodes {
				c.eventually("the node leads", func() bool {
					for _, from := range c.nodes {
						_, _ = from.member.Load().Workers.Call(t.Context(),
							worker.Call{Shard: 1, TransferTo: worker.NodeID(n.ID())})
					}
					return n.leaders.Get(1).Ready
				})
				c.eventually("a token at the right time", func() bool {
					before := placement.TokenClock(time.Now())
					token := g.acquire(m, byte(i+1), fmt.Sprint("lock/", before)).Token
					if now := placement.TokenClock(time.Now()); token > now {
						t.Fatalf("leader %d has issued the token %d at %d", i, token, now)
					}
					return token > before-1<<19
				})
			}
		})
	}
}

// expectFinding waits until the findings of a kind satisfy ok at each node but the first.
func (c *testCluster) expectFinding(kind diagnosis.Kind, ok func([]diagnosis.Finding) bool) {
	for _, n := range c.nodes[1:] {
		c.eventually("the expected findings of kind "+string(kind), func() bool {
			st, err := n.placement.ClusterStatus(c.t.Context(), nil)
			if err != nil {
				return false
			}
			found := diagnosis.Findings(diagnosis.State{Now: time.Now(), Cluster: st})
			return ok(slices.DeleteFunc(found, func(f diagnosis.Finding) bool { return f.Kind != kind }))
		})
	}
}
