//go:build system

package membership

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// nodeRow is a row of mortise cluster status -o json.
type nodeRow struct {
	Name, State string
	Leaders     int
	Placement   struct {
		Listed int `json:"replicas_listed"`
	}
}

// listNodes returns the node rows of `mortise cluster status`.
func listNodes(o e2e.Admin) ([]nodeRow, error) {
	out, err := o.Try("cluster status -o json")
	if err != nil {
		return nil, err
	}
	var st struct{ Nodes []nodeRow }
	if err := json.Unmarshal([]byte(out), &st); err != nil {
		o.T.Fatal(err)
	}
	return st.Nodes, nil
}

// countChanges returns the number of changes that the balancer started after the given time, and the start of the
// last.
func countChanges(o e2e.Admin, after time.Time) (n int, last time.Time) {
	o.T.Helper()
	last = after
	cluster.Eventually(o.T, time.Minute, "the history", func() error {
		out, err := o.Try("shard balance history --limit 200 -o json")
		if err != nil {
			return err
		}
		var h struct {
			Events []struct {
				At   time.Time
				Text string
			}
		}
		if err := json.Unmarshal([]byte(out), &h); err != nil {
			o.T.Fatal(err)
		}
		for _, e := range h.Events {
			if e.At.After(after) && ownChange.MatchString(e.Text) {
				n, last = n+1, e.At
			}
		}
		return nil
	})
	return n, last
}

// ownChange matches the history events that record the start of a change.
var ownChange = regexp.MustCompile(`^(changing replicas|starting migration|transferring leadership from) `)

// replicasPerZone returns the replica counts per zone in descending order, such as "[2 2 1]". It returns an
// error if they differ between lock shards.
func replicasPerZone(c *cluster.Cluster) (common string, err error) {
	m := c.Status().Map
	zones := map[uint64]string{}
	for _, n := range m.Nodes {
		zones[n.Id] = n.Zone
	}
	for _, s := range m.Shards[1:] {
		count := map[string]int{}
		for _, r := range s.Replicas {
			count[zones[r.Node]]++
		}
		numbers := slices.Sorted(maps.Values(count))
		slices.Reverse(numbers)
		if is := fmt.Sprint(numbers); common == "" {
			common = is
		} else if is != common {
			return "", fmt.Errorf("one shard has its replicas spread as %s, shard %d as %s", common, s.Id, is)
		}
	}
	return common, nil
}

// TestNodeLifecycle uses only the CLI to add a node, drain and restart a second, decommission a third and
// replace a dead one. Clients under load must see no error and lose no lock. With -long, shards have five
// replicas instead of three, and the balancer must converge after the node is added.
func TestNodeLifecycle(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, e2e.Pick(3, 5))
	n1, n2, n3 := c.Servers[0], c.Servers[1], c.Servers[2]
	next := func() string { return fmt.Sprintf("n%d", len(c.Servers)+1) }
	var o e2e.Admin
	// until waits for a node's row to satisfy a condition. A removed node has the zero row.
	until := func(desc, name string, within time.Duration, is func(nodeRow) bool) {
		t.Helper()
		started := time.Now()
		cluster.Eventually(t, within, desc, func() error {
			nodes, err := listNodes(o)
			if err != nil {
				return err
			}
			var found nodeRow
			for _, n := range nodes {
				if n.Name == name {
					found = n
				}
			}
			if !is(found) {
				return fmt.Errorf("%+v", nodes)
			}
			return nil
		})
		t.Logf("%s: after %v", desc, time.Since(started).Round(time.Second))
	}

	const ttl = 10 * time.Second
	holder := e2e.Open(t, "holder", ttl, c.Endpoints()...)
	var held []*mortise.Grant
	for _, name := range c.NamePerShard("probe/") {
		held = append(held, e2e.Lock(t, holder, name, ttl))
	}
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 20, TTL: ttl, Think: 100 * time.Millisecond, Names: 8, Contested: 10,
		Timeout: 30 * time.Second}, c.Endpoints()...)

	started := time.Now()
	added := e2e.AddNode(c, next(), n3.Zone)
	c.WaitReady(added)
	o = e2e.Admin{T: t, Endpoints: []string{n1.GRPC, added.GRPC}} // the nodes that are never stopped
	until("the added node to host replicas", added.Name, 5*time.Minute,
		func(n nodeRow) bool { return n.Placement.Listed > 0 })
	if *e2e.Long {
		checkBalancerConverges(o, started)
	}
	o.Do("hot names --limit 3", "load/")

	o.Do("node drain n2 --yes --wait 2m", "n2 is safe to stop")
	c.Signal(syscall.SIGTERM, n2)
	if status := n2.Proc.Wait(t, 20*time.Second); status != 0 {
		t.Errorf("n2 exited with status %d, want 0", status)
	}
	c.Restart(n2)
	o.Do("node undrain n2 --yes", "n2 is back in service")

	o.Do("node decommission n3 --yes --wait 5m", "n3 was removed from the cluster")
	c.Signal(syscall.SIGTERM, n3)
	n3.Proc.Wait(t, 20*time.Second)

	replacement := e2e.AddNode(c, next(), n2.Zone)
	o.Do("shard balance set --replace-after 10s --yes", "replace-after 10s")
	until("the replacement node to join", replacement.Name, time.Minute, func(n nodeRow) bool {
		return n.State == "up"
	})
	c.Kill(n2)
	killed := time.Now()
	until("the dead node's replicas to be replaced", "n2", 5*time.Minute, func(n nodeRow) bool {
		return n.Placement.Listed == 0 // or it has already become absent
	})
	want := e2e.Pick("[1 1 1]", "[2 2 1]")
	cluster.Eventually(t, 2*time.Minute, "replicas in all zones", func() error {
		if is, err := replicasPerZone(c); err != nil || is != want {
			return fmt.Errorf("%s, want %s: %v", is, want, err)
		}
		return nil
	})
	e2e.Figure(t, "permanent node loss: replicas per zone restored to %s %v after the kill, with --replace-after 10s",
		want, time.Since(killed).Round(time.Second))
	o.Do("node replace n2 --by "+replacement.Name+" --yes --wait 2m", "n2 was removed from the cluster")
	cluster.Eventually(t, time.Minute, "a healthy cluster", func() error {
		out, err := o.Try("cluster status")
		if err == nil && !strings.Contains(out, "healthy") {
			err = errors.New(out)
		}
		return err
	})

	e2e.ReleaseAll(t, held)
	l.Stop()
}

// checkBalancerConverges requires a bounded number of changes after a node was added under constant load,
// followed by ten minutes without any. A moved shard has a five-minute cooldown, so convergence may take two
// rounds.
func checkBalancerConverges(o e2e.Admin, added time.Time) {
	o.T.Helper()
	const (
		maxConvergence, quiet = 8 * time.Minute, 10 * time.Minute
		maxChanges            = 60
	)
	var n int
	var last time.Time
	cluster.Eventually(o.T, maxConvergence+quiet+time.Minute, "ten minutes without changes", func() error {
		e2e.Pause(o.T.Context(), 5*time.Second)
		if n, last = countChanges(o, added); time.Since(last) < quiet {
			return fmt.Errorf("%d changes, the last one %v after the node was added",
				n, last.Sub(added).Round(time.Second))
		}
		return nil
	})
	nodes, err := listNodes(o)
	if err != nil {
		o.T.Fatal(err)
	}
	var has []string
	for _, n := range nodes {
		has = append(has, fmt.Sprintf("%d of %d", n.Leaders, n.Placement.Listed))
	}
	e2e.Figure(o.T, "a node was added under load: %d changes, the last one after %v, then none in %v; nodes lead "+
		"%s replicas", n,
		last.Sub(added).Round(time.Second), quiet, strings.Join(has, ", "))
	if n > maxChanges || last.Sub(added) > maxConvergence {
		o.T.Errorf("want at most %d changes within %v", maxChanges, maxConvergence)
	}
}
