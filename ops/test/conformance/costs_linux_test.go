//go:build system

package conformance

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
)

const (
	// cachedResults is the limit cached_results_per_registration in TestCosts.
	cachedResults  = 128
	commandsMetric = "mortise_node_commands_total"
)

// costCases each have a client of their own, and run in turn in a cluster of one shard.
var costCases = []struct {
	name string
	ttl  time.Duration
	run  func(*testing.T, *cluster.Cluster, *process, *spy)
}{
	{"pair", longTTL, pairCost},
	{"minimum hold", longTTL, minHoldCost},
	{"fresh names", longTTL, freshNames},
	{"polls", linkTTL, pollCost},
	{"overlapping holds", linkTTL, overlappingHolds},
}

// TestCosts counts what the calls of the SDKs cost the service. In every case, a client needs one session and names no
// hold.
func TestCosts(t *testing.T) {
	install(t)
	runEach(t, languages, func(t *testing.T, l language) {
		c := cluster.New(t)
		node := c.AddNodes(cluster.NodeSpecs(1)...)[0]
		node.Env = append(node.Env,
			fmt.Sprintf(`MORTISE_TEST_LIMITS={"Shard": {"ResultsPerRegistration": %d}}`, cachedResults))
		c.Launch(node)
		c.Init("--shards", "1")
		c.WaitReady(node)
		for _, cc := range costCases {
			t.Run(cc.name, func(t *testing.T) {
				spy := startSpy(t, l, node)
				p := startProcess(t, l, l.name, cc.ttl, &history.Log{}, []string{spy.endpoint})
				cc.run(t, c, p, spy)
				p.stop()
				if seen := spy.seen(); seen.sessions != 1 || seen.namedHolds > 0 {
					t.Errorf("the client used %d sessions, and named %d holds", seen.sessions, seen.namedHolds)
				}
			})
		}
	})
}

// total returns the sum of a metric over all nodes.
func total(t *testing.T, c *cluster.Cluster, metric string) (sum int) {
	t.Helper()
	for _, s := range c.Servers {
		sum += int(cluster.Metric(t, s.HTTP, metric))
	}
	return sum
}

// settledTotal is like total for a counter that must include all earlier calls. Nodes update it once a second.
func settledTotal(t *testing.T, c *cluster.Cluster, metric string) int {
	t.Helper()
	time.Sleep(3 * time.Second)
	return total(t, c, metric)
}

func awaitWaits(t *testing.T, c *cluster.Cluster, want int) {
	t.Helper()
	cluster.Eventually(t, stepTimeout, fmt.Sprint(want, " waits"), func() error {
		time.Sleep(500 * time.Millisecond) // scrapes are expensive, and nodes sample once a second
		if got := total(t, c, "mortise_node_waits"); got != want {
			return fmt.Errorf("got %d", got)
		}
		return nil
	})
}

// runPairs acquires and releases n fresh names, one at a time.
func runPairs(t *testing.T, p *process, n int) {
	t.Helper()
	for range n {
		if err := p.pair(fmt.Sprint("fresh/", lastID.Add(1))); err != nil {
			t.Fatal(err)
		}
	}
}

// pairCost requires that a pair of a client without other locks takes two commands.
func pairCost(t *testing.T, c *cluster.Cluster, p *process, _ *spy) {
	const pairs = 100
	before := settledTotal(t, c, commandsMetric)
	runPairs(t, p, pairs)
	cluster.Eventually(t, stepTimeout, "two commands per pair", func() error {
		if got := total(t, c, commandsMetric) - before; got < 2*pairs {
			return fmt.Errorf("got %d for %d pairs", got, pairs)
		}
		return nil
	})
	commands := settledTotal(t, c, commandsMetric) - before
	t.Logf("figure: %s: %d commands for %d pairs", p.Name, commands, pairs)
	if commands > 2*pairs+pairs/10 { // a late attempt is repeated
		t.Errorf("got %d commands, want about %d", commands, 2*pairs)
	}
}

// minHoldCost requires that a grant with a minimum hold is confirmed by a second acquire, which makes that effective.
func minHoldCost(t *testing.T, _ *cluster.Cluster, p *process, spy *spy) {
	p.start(command{Name: "job", MinHoldMS: time.Hour.Milliseconds()}).granted(t).unlock(t)
	if n := spy.seen().acquires; n < 2 {
		t.Errorf("got %d acquires, want the first and its confirmation", n)
	}
	if next := p.start(command{Name: "job", Try: true}); !isClosed(next.returned, stepTimeout) || next.token != 0 {
		t.Error("the lock was not busy within its minimum hold")
	}
}

// freshNames requires that past acquires do not fill the cache of results, also while an earlier one waits.
func freshNames(t *testing.T, c *cluster.Cluster, p *process, spy *spy) {
	runPairs(t, p, 2*cachedResults)
	blocker := p.lock(t, "blocked")
	waiter := p.start(command{Name: "blocked", TimeoutMS: longTTL.Milliseconds()})
	awaitWaits(t, c, 1)
	runPairs(t, p, 2*cachedResults)
	// The shard evicts results, so a watermark that the wait holds back would cause no error.
	if q := spy.seen().acquire; q.FirstIncompleteSeq != q.Seq {
		t.Errorf("acquire %d has the watermark %d, although all earlier ones had a response", q.Seq,
			q.FirstIncompleteSeq)
	}
	blocker.unlock(t)
	waiter.granted(t).unlock(t)
}

// pollCost requires that waits outlast a TTL without a command. Another client holds their lock, so that only the tags
// of the waits renew them.
func pollCost(t *testing.T, c *cluster.Cluster, p *process, spy *spy) {
	const waiters, polls = 10, 3 // a poll lasts a third of the TTL
	holder := startProcess(t, p.sdk, p.Name+"-holder", longTTL, &history.Log{}, p.sdk.addresses(c.Servers...))
	blocker := holder.lock(t, "polled")
	var waiting []*acquire
	for range waiters {
		waiting = append(waiting, p.start(command{Name: "polled", Mode: "shared", TimeoutMS: longTTL.Milliseconds()}))
	}
	awaitWaits(t, c, waiters)
	before := settledTotal(t, c, commandsMetric)
	want := spy.seen().acquires + polls*waiters
	cluster.Eventually(t, stepTimeout, fmt.Sprint(want, " polls"), func() error {
		time.Sleep(100 * time.Millisecond)
		if got := spy.seen().acquires; got < want {
			return fmt.Errorf("got %d", got)
		}
		return nil
	})
	if commands := settledTotal(t, c, commandsMetric) - before; commands > 0 {
		t.Errorf("the polls of %d waiters caused %d commands", waiters, commands)
	}
	blocker.unlock(t)
	for _, a := range waiting {
		a.granted(t).unlock(t)
	}
	holder.stop()
}

// overlappingHolds requires that a registration which is never empty is renewed, although no hold lasts from one
// renewal to the next.
func overlappingHolds(t *testing.T, c *cluster.Cluster, p *process, _ *spy) {
	const expiries = "mortise_node_expired_total"
	before := settledTotal(t, c, expiries)
	held := p.lock(t, "overlapping/first")
	for end := time.Now().Add(linkTTL * 5 / 2); time.Now().Before(end); time.Sleep(linkTTL / 200) {
		next := p.lock(t, fmt.Sprint("overlapping/", lastID.Add(1)))
		held.unlock(t)
		held = next
	}
	held.unlock(t)
	if expired := settledTotal(t, c, expiries) - before; expired > 0 {
		t.Errorf("%d registrations expired", expired)
	}
}
