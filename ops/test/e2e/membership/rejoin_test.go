//go:build system

package membership

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestRejoin makes each node of a three-node cluster lose its data directory, while one lock of each shard is held.
func TestRejoin(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 3)
	n1, n2, n3 := c.Servers[0], c.Servers[1], c.Servers[2]
	first := c.Status().Map
	holder := e2e.Open(t, "holder", 2*time.Minute, n1.GRPC, n3.GRPC) // the TTL outlasts the quorum loss
	held := map[string]*mortise.Grant{}
	for _, name := range c.NamePerShard("probe/") {
		held[name] = e2e.Lock(t, holder, name, 10*time.Second)
	}
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 4, TTL: 10 * time.Second, Think: 100 * time.Millisecond, Names: 8,
		Contested: 2, Timeout: 30 * time.Second}, n1.GRPC, n3.GRPC)
	loseVolume := func(s *cluster.Server) {
		c.Kill(s)
		if err := os.Rename(s.DataDir, s.DataDir+".lost"); err != nil {
			t.Fatal(err)
		}
		c.Launch(s)
	}
	// rebuilt waits for a healthy cluster of three nodes with the given IDs, and checks the holds.
	rebuilt := func(ids ...uint64) {
		t.Helper()
		cluster.Eventually(t, 2*time.Minute, fmt.Sprint("a healthy cluster of nodes ", ids), func() error {
			e2e.Pause(t.Context(), 300*time.Millisecond)
			st := c.Status()
			if !slices.EqualFunc(st.Map.Nodes, ids, func(n *placementv1.Node, id uint64) bool { return n.Id == id }) ||
				st.Health.State != placementv1.HealthState_HEALTH_STATE_HEALTHY || len(st.Map.Operators) > 0 {
				return fmt.Errorf("%s: %v", st.Health.Summary, st.Map.Nodes)
			}
			return nil
		})
		for name, g := range held {
			if o := e2e.Describe(t, c.HTTP, name); g.Err() != nil || o.Number(t, "token") != uint64(g.Token()) {
				t.Fatalf("%s was held with token %d: %v, %v", name, g.Token(), g.Err(), o)
			}
		}
	}

	t.Log("the node that ran the init, and leads the meta shard, loses its volume; the init runs again")
	cluster.Eventually(t, 30*time.Second, "n1 to lead the meta shard", func() error {
		_, err := c.Placement().TransferLeader(t.Context(), &placementv1.TransferLeaderRequest{ToNode: 1})
		return err
	})
	c.GRPC, c.HTTP = n3.GRPC, n3.HTTP
	o := e2e.Admin{T: t, Endpoints: []string{n3.GRPC}}
	lost := time.Now()
	loseVolume(n1)
	_, errs, status := cluster.CLI(t, nil, "server", "init", "--yes", "--endpoints", n1.GRPC, "--wait", "1m")
	if status != 0 || !strings.Contains(errs, "already initialized") || !strings.Contains(errs, first.ClusterId) {
		t.Fatalf("init at the empty node: exit status %d: %s", status, errs)
	}
	rebuilt(2, 3, 4)
	e2e.Figure(t, "healthy again %v after the loss of a volume", time.Since(lost).Round(time.Second))
	for _, r := range c.Status().Nodes[2].Replicas {
		if r.Replica < first.NextReplicaId {
			t.Errorf("the new node runs replica %d of shard %d, which predates it", r.Replica, r.Shard)
		}
	}
	spare := c.AddNodes(cluster.NodeSpec{Name: "spare", Zone: n2.Zone})[0] // provides unused ports
	e2e.CheckStartFails(t, "the old volume returns",
		e2e.Edit(t, spare.ConfigFile, "name: spare", "name: n1", spare.DataDir, n1.DataDir+".lost"), "has been removed")

	t.Log("a node is replaced at another address although it is only paused")
	o.Do("shard balance set --replace-after 10s --yes", "replace-after 10s")
	o.Do("shard balance pause --reason test --yes", "paused")
	c.Signal(syscall.SIGSTOP, n2)
	second := e2e.Edit(t, spare.ConfigFile, "name: spare", "name: n2")
	startSecond := func() *cluster.Process {
		return cluster.StartProcess(t, "new n2", exec.Command(cluster.Binary, "server", "run", "--config", second))
	}
	replacement := startSecond()
	cluster.Eventually(t, time.Minute, "the second n2 to join, but not be ready", func() error {
		if s := c.Status().Health.Summary; !strings.Contains(s, "n2 (the replicas of the lost node n2.lost-2") {
			return errors.New(s)
		}
		return nil
	})
	c.Signal(syscall.SIGCONT, n2)
	if n2.Proc.Wait(t, 30*time.Second) == 0 || !strings.Contains(cluster.Tail(n2.Proc.Log, 2000), "was replaced") {
		t.Error("the first n2 did not explain its exit")
	}
	e2e.CheckStartFails(t, "the replaced node restarts", n2.ConfigFile, "start with name: n2.lost-2")
	o.Do("shard balance resume --yes", "")
	rebuilt(3, 4, 5)
	l.Stop()

	t.Log("two nodes lose their volumes; the survivor is a node that has rejoined")
	c.WaitCaughtUp(30 * time.Second)
	c.GRPC, c.HTTP, o.Endpoints = n1.GRPC, n1.HTTP, []string{n1.GRPC}
	replacement.Kill()
	if err := os.RemoveAll(spare.DataDir); err != nil {
		t.Fatal(err)
	}
	loseVolume(n3)
	startSecond().WaitLog(t, "the meta shard has no leader", time.Minute)
	if _, errs, status := cluster.CLI(t, nil, "server", "init", "--yes", "--endpoints", n3.GRPC); status == 0 {
		t.Fatalf("an init succeeded at an empty node: %s", errs)
	}
	cluster.Eventually(t, 30*time.Second, "mortise recover", func() error {
		if m := c.Status().Map; m.NextNodeId != 6 && len(m.Shards[0].Replicas) == 3 {
			t.Fatalf("a node joined without a quorum: %v", m.Nodes)
		}
		_, err := o.Try("recover --unsafe --yes --reason test --cluster " + first.ClusterId)
		return err
	})
	const next = 6 + 1<<10 // a recovery skips IDs
	rebuilt(4, next, next+1)
	for _, g := range held {
		e2e.Release(t, g)
	}
}
