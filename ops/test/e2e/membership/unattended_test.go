//go:build system

package membership

import (
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// awaitMembers waits until the cluster is healthy and consists of the given nodes, in the order of their IDs.
func awaitMembers(c *cluster.Cluster, within time.Duration, nodes ...*cluster.Server) {
	c.T.Helper()
	var want []string
	for _, s := range nodes {
		want = append(want, s.Name)
	}
	cluster.Eventually(c.T, within, fmt.Sprint("a healthy cluster of ", want), func() error {
		time.Sleep(500 * time.Millisecond)
		st := c.Status()
		var got []string
		for _, n := range st.Map.Nodes {
			got = append(got, n.Name)
		}
		if !slices.Equal(got, want) || st.Health.Summary != "healthy" {
			return fmt.Errorf("the members are %v: %s", got, st.Health.Summary)
		}
		return nil
	})
}

// TestUnattendedReplacement replaces hosts under new names, 45 s apart, with default settings and no admin command.
// Its long form replaces ten, and so outlives all seeds of the gateway. SIGSTOP stands for the failure of a whole host,
// whose peers get no connection resets.
func TestUnattendedReplacement(t *testing.T) {
	t.Parallel()
	t.Run("3-nodes", func(t *testing.T) { replaceUnattended(t, 3) })
	t.Run("5-nodes", func(t *testing.T) { replaceUnattended(t, 5) })
}

func replaceUnattended(t *testing.T, nodes int) {
	t.Parallel()
	const interval = 45 * time.Second
	c := cluster.New(t)
	live := c.AddNodes(cluster.NodeSpecs(nodes)...)
	c.Launch(live...)
	c.Init()
	c.WaitReady(live...)
	held := holdThroughGateway(c)
	l := e2e.StartLoad(t, e2e.LoadSpec{
		Clients: 4, TTL: 10 * time.Second, Think: 500 * time.Millisecond, Names: 8, Contested: 2, Timeout: time.Minute,
	}, c.GRPC)
	signals := []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP, syscall.SIGTERM, syscall.SIGKILL, syscall.SIGTERM}
	failovers := map[uint32][]time.Time{}
	for i := range e2e.Pick(2, 10) {
		old, signal := live[0], signals[i%len(signals)]
		leaders := c.Leaders()
		if driver := leaders[0]; driver != nil && i%2 == 1 {
			old = driver
		}
		c.Signal(signal, old)
		failed := time.Now()
		for id, leader := range leaders {
			if leader == old && signal != syscall.SIGTERM {
				failovers[id] = append(failovers[id], failed)
			}
		}
		live = slices.DeleteFunc(live, func(s *cluster.Server) bool { return s == old })
		live = append(live, e2e.AddNode(c, fmt.Sprint("n", nodes+i+1), old.Zone))
		time.Sleep(15 * time.Second)
		awaitMembers(c, e2e.Pick(3*time.Minute, interval-time.Since(failed)), live...)
		e2e.Figure(t, "%s (%v): healthy without it after %v", old.Name, signal, time.Since(failed).Round(time.Second))
		time.Sleep(interval - time.Since(failed))
	}
	l.Stop()
	e2e.ReleaseAll(t, held)
	admin := e2e.Admin{T: t, Endpoints: []string{c.GRPC}}
	admin.Do("cluster status --wait 10s", "healthy")
	// The diagnosis rightly reports a shard whose leader was killed or stopped three times in the last five minutes.
	for _, times := range failovers {
		if len(times) >= 3 {
			const election = 15 * time.Second
			time.Sleep(time.Until(times[len(times)-3].Add(election + 5*time.Minute)))
		}
	}
	admin.Do("cluster diagnose", "no problems found")
}

// TestReplacedNodeReturns lets two hosts of one zone replace each other. One returns from a pause with its old replicas
// still running, and the other after a restart. A decommission then makes a removal permanent.
func TestReplacedNodeReturns(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3)
	n1, n2, n3 := c.Servers[0], c.Servers[1], c.Servers[2]
	held := e2e.HoldEveryShard(c)
	c.Signal(syscall.SIGSTOP, n3)
	n4 := e2e.AddNode(c, "n4", n3.Zone)
	awaitMembers(c, 2*time.Minute, n1, n2, n4)
	c.Signal(syscall.SIGCONT, n3)
	awaitMembers(c, time.Minute, n1, n2, n3, n4)

	c.Kill(n4)
	awaitMembers(c, 2*time.Minute, n1, n2, n3)
	c.Restart(n4)
	awaitMembers(c, time.Minute, n1, n2, n3, n4)

	c.Kill(n4)
	awaitMembers(c, 2*time.Minute, n1, n2, n3)
	o := e2e.Admin{T: t, Endpoints: []string{n1.GRPC}}
	o.Do("node decommission n4 --yes --wait 1m", "n4 was removed from the cluster")
	c.Launch(n4)
	n4.Proc.WaitLog(t, "has been removed from the cluster|has left the cluster", time.Minute)
	o.Do("cluster verify", "")
	e2e.ReleaseAll(t, held)
}
