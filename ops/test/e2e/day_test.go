package e2e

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

	mortise "github.com/mortise-lock/mortise/sdk"
)

// addNode starts one more node, which finds the cluster by itself.
func (c *cluster) addNode(name, zone string) *server {
	c.t.Helper()
	var join []string
	for _, s := range c.servers {
		join = append(join, configOf(c.t, s.config).Gossip.Listen)
	}
	s := c.add(writeConfig(c.t, c.dir, name, zone, freeAddr(c.t), join), 0, nil)
	c.run(s)
	return s
}

// placedNode is a row of mortise shard balance status -o json.
type placedNode struct {
	Name, State string
	Leaders     int
	Listed      int `json:"replicas_listed"`
}

// nodes are those of mortise shard balance status.
func (o operator) nodes() ([]placedNode, error) {
	out, err := o.try("shard balance status -o json")
	if err != nil {
		return nil, err
	}
	var st struct{ Nodes []placedNode }
	if err := json.Unmarshal([]byte(out), &st); err != nil {
		o.t.Fatal(err)
	}
	return st.Nodes, nil
}

// changes counts what the cluster began to change by itself after a moment, and says
// when it began the last of it.
func (o operator) changes(after time.Time) (n int, last time.Time) {
	o.t.Helper()
	last = after
	eventually(o.t, time.Minute, "the history", func() error {
		out, err := o.try("shard balance history --limit 200 -o json")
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
			o.t.Fatal(err)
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

// ownChange matches how the history says that the cluster begins something.
var ownChange = regexp.MustCompile(`^(to change its members|to hand names over|node \d+ is to lead instead of) `)

// operator types commands at the gateways given.
type operator struct {
	t  *testing.T
	at []string
}

// try returns the standard output of a command that succeeds.
func (o operator) try(line string) (string, error) {
	out, errs, status := output(o.t, []string{"MORTISE_ENDPOINTS=" + strings.Join(o.at, ",")}, strings.Fields(line)...)
	if status != 0 {
		return "", fmt.Errorf("mortise %s: exit status %d: %s%s", line, status, out, errs)
	}
	return out, nil
}

// do is try for a command that must succeed and print something.
func (o operator) do(line, want string) string {
	o.t.Helper()
	begun := time.Now()
	out, err := o.try(line)
	if err != nil {
		o.t.Fatal(err)
	}
	if !strings.Contains(out, want) {
		o.t.Fatalf("mortise %s printed %q, want %q", line, out, want)
	}
	o.t.Logf("mortise %s: %s (after %v)", line, strings.TrimSpace(out), time.Since(begun).Round(time.Millisecond))
	return out
}

// replicasPerZone returns how many replicas of a shard each zone has, the most first:
// what all lock shards have in common, or an error.
func (c *cluster) replicasPerZone() (common string, err error) {
	m := c.status().Map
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

// TestOperatorsDay is a day with a cluster, by the command line alone: a node is
// added, one is drained and stopped for a while, one leaves for good, and one dies and
// is replaced. Clients take and release locks all along, one holds a lock of every shard,
// and nobody notices anything. With -long shards have five replicas instead of three, and
// the cluster has ten minutes after it took in the new node, in which nothing may change.
func TestOperatorsDay(t *testing.T) {
	mostlyWaits(t)
	c := startServers(t, pick(3, 5))
	n1, n2, n3 := c.servers[0], c.servers[1], c.servers[2]
	next := func() string { return fmt.Sprintf("n%d", len(c.servers)+1) }
	var o operator
	// until waits for a node to be as it should; one that has left the cluster is the zero value.
	until := func(what, name string, within time.Duration, is func(placedNode) bool) {
		t.Helper()
		begun := time.Now()
		eventually(t, within, what, func() error {
			nodes, err := o.nodes()
			if err != nil {
				return err
			}
			var found placedNode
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
		t.Logf("%s: after %v", what, time.Since(begun).Round(time.Second))
	}

	const ttl = 10 * time.Second
	holder := open(t, "holder", ttl, c.endpoints()...)
	var held []*mortise.Grant
	for _, name := range c.namesOf() {
		held = append(held, lock(t, holder, name, ttl))
	}
	l := startLoad(t, loadSpec{clients: 20, ttl: ttl, think: 100 * time.Millisecond, names: 8, contested: 10, patience: 30 * time.Second}, c.endpoints()...)

	begun := time.Now()
	added := c.addNode(next(), n3.zone)
	c.waitReady(added)
	o = operator{t, []string{n1.grpc, added.grpc}} // these two stay
	until("the added node takes part", added.name, 5*time.Minute, func(n placedNode) bool { return n.Listed > 0 })
	if *long {
		evenOut(o, begun)
	}
	o.do("hot names --limit 3", "load/")

	o.do("node drain n2 --yes --wait 2m", "n2 can be stopped")
	c.signal(syscall.SIGTERM, n2)
	if status := n2.proc.ended(t, 20*time.Second); status != 0 {
		t.Errorf("n2 ended with status %d", status)
	}
	c.restart(n2)
	o.do("node undrain n2 --yes", "n2 takes part")

	o.do("node decommission n3 --yes --wait 5m", "n3 has left the cluster")
	c.signal(syscall.SIGTERM, n3)
	n3.proc.ended(t, 20*time.Second)

	heir := c.addNode(next(), n2.zone)
	o.do("shard balance set --replace-after 10s --yes", "replaced after 10s")
	until("another node has joined", heir.name, time.Minute, func(n placedNode) bool { return n.State == "active" })
	c.kill(n2)
	killed := time.Now()
	until("the replicas of the dead node are replaced", "n2", 5*time.Minute, func(n placedNode) bool { return n.Name != "" && n.Listed == 0 })
	want := pick("[1 1 1]", "[2 2 1]")
	eventually(t, 2*time.Minute, "replicas in all zones", func() error {
		if is, err := c.replicasPerZone(); err != nil || is != want {
			return fmt.Errorf("%s, want %s: %v", is, want, err)
		}
		return nil
	})
	figure(t, "a node was dead for good: its replicas replaced, and %s per zone again, %v after the kill; it was to be waited for 10 s", want, time.Since(killed).Round(time.Second))
	o.do("node replace n2 --by "+heir.name+" --yes --wait 2m", "n2 has left the cluster")
	eventually(t, time.Minute, "a healthy cluster", func() error {
		out, err := o.try("cluster status")
		if err == nil && !strings.Contains(out, "healthy") {
			err = errors.New(out)
		}
		return err
	})

	for _, g := range held {
		if err := g.Err(); err != nil {
			t.Errorf("the holder lost %s: %v", g.Name(), err)
			continue
		}
		release(t, g)
	}
	l.stop()
}

// evenOut waits until the cluster has changed nothing for ten minutes after a node was
// added, since the load stays the same. Before that, it may take a few minutes and a
// bounded number of changes to give the node its part; each shard rests for five
// minutes after it was moved, so there can be a second round.
func evenOut(o operator, added time.Time) {
	o.t.Helper()
	const (
		few, quiet = 8 * time.Minute, 10 * time.Minute
		changesMax = 60
	)
	var n int
	var last time.Time
	eventually(o.t, few+quiet+time.Minute, "ten minutes without changes", func() error {
		pause(o.t.Context(), 5*time.Second)
		if n, last = o.changes(added); time.Since(last) < quiet {
			return fmt.Errorf("%d changes, the last one %v after the node was added", n, last.Sub(added).Round(time.Second))
		}
		return nil
	})
	nodes, err := o.nodes()
	if err != nil {
		o.t.Fatal(err)
	}
	var has []string
	for _, n := range nodes {
		has = append(has, fmt.Sprintf("%d of %d", n.Leaders, n.Listed))
	}
	figure(o.t, "a node was added under load: %d changes, the last one after %v, then none in %v; nodes lead %s replicas", n,
		last.Sub(added).Round(time.Second), quiet, strings.Join(has, ", "))
	if n > changesMax || last.Sub(added) > few {
		o.t.Errorf("promised are at most %d changes within %v", changesMax, few)
	}
}
