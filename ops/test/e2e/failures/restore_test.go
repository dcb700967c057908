//go:build system

package failures

import (
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// In each history of this file, a quorum lacks a grant, and so gives its lock a second holder. A store can still
// separate the holders, because the later holder has the higher token.

// startWithoutLeaseFiles starts three nodes as the Helm chart does, with extra flags for the init.
func startWithoutLeaseFiles(t *testing.T, flags ...string) *cluster.Cluster {
	e2e.ParallelUnlessLong(t)
	c := cluster.New(t)
	c.Launch(c.AddNodes(withoutLeaseFiles(cluster.NodeSpecs(3))...)...)
	c.Init(flags...)
	c.WaitReady(c.Servers...)
	return c
}

func withoutLeaseFiles(specs []cluster.NodeSpec) []cluster.NodeSpec {
	for i := range specs {
		specs[i].ExtraConfig = "lease_file: none\n"
	}
	return specs
}

// backUp copies the directories of stopped nodes, and returns the function that puts the copies back.
func backUp(t *testing.T, nodes ...*cluster.Server) (restore func()) {
	copyDir := func(to, from string) {
		e2e.Must(0, os.RemoveAll(to))(t)
		e2e.Must(0, os.CopyFS(to, os.DirFS(from)))(t)
	}
	for _, s := range nodes {
		copyDir(s.DataDir+".backup", s.DataDir)
	}
	return func() {
		for _, s := range nodes {
			copyDir(s.DataDir, s.DataDir+".backup")
		}
	}
}

// holdInvoice grants the lock a few times through the given nodes, keeps the last grant and returns its token.
func holdInvoice(t *testing.T, grants int, nodes ...*cluster.Server) uint64 {
	t.Helper()
	client := e2e.Open(t, "worker", 10*time.Minute, cluster.Endpoints(nodes)...)
	for range grants - 1 {
		e2e.Release(t, e2e.Lock(t, client, "invoice", time.Minute))
	}
	return uint64(e2e.Lock(t, client, "invoice", time.Minute).Token())
}

// expectHigherToken requires that a grant through the given nodes, a second from now, exceeds an earlier token.
func expectHigherToken(t *testing.T, earlier uint64, nodes ...*cluster.Server) {
	t.Helper()
	time.Sleep(time.Second)
	if later := holdInvoice(t, 1, nodes...); later <= earlier {
		t.Errorf("the later holder has the token %d, and the earlier holder %d", later, earlier)
	}
}

func TestTokensRiseAfterRestore(t *testing.T) {
	for name, flags := range map[string][]string{
		"default floor": nil, "high floor": {"--token-floor", "4000000000000000"}, "low floor": {"--token-floor", "7"},
	} {
		t.Run(name, func(t *testing.T) {
			c := startWithoutLeaseFiles(t, flags...)
			c.Kill(c.Servers...)
			restore := backUp(t, c.Servers...)
			c.Restart(c.Servers...)
			earlier := holdInvoice(t, 5, c.Servers...)
			c.Kill(c.Servers...)
			restore()
			c.Restart(c.Servers...)
			expectHigherToken(t, earlier, c.Servers...)
		})
	}
}

// TestTokensRiseInSecondQuorum boots a replaced node and a restored copy of another node before the current nodes.
func TestTokensRiseInSecondQuorum(t *testing.T) {
	c := startWithoutLeaseFiles(t)
	n1, n2, n3 := c.Servers[0], c.Servers[1], c.Servers[2]
	c.Kill(n1, n2)
	restore := backUp(t, n2)
	n4 := c.AddNodes(withoutLeaseFiles([]cluster.NodeSpec{{Name: "n4", Zone: "z1"}})...)[0]
	c.Restart(n2, n4)
	e2e.Admin{T: t, Endpoints: []string{n2.GRPC}}.Do("node decommission n1 --yes --wait 3m", "")
	current := []*cluster.Server{n2, n3, n4}
	earlier := holdInvoice(t, 1, current...)
	c.Kill(current...)
	restore()
	c.Restart(n1, n2)
	expectHigherToken(t, earlier, n1, n2)
}

// TestTokensRiseWhenLostNodesReturn boots the lost nodes of a recovery while the survivor pauses.
func TestTokensRiseWhenLostNodesReturn(t *testing.T) {
	c := startWithoutLeaseFiles(t)
	id, survivor, lost := c.Status().Map.ClusterId, c.Servers[0], slices.Clone(c.Servers[1:])
	c.Kill(lost...)
	cluster.Eventually(t, 2*time.Minute, "mortise recover", func() error {
		time.Sleep(time.Second)
		_, err := e2e.Admin{T: t, Endpoints: []string{survivor.GRPC}}.Try("recover --unsafe --yes --cluster " + id)
		return err
	})
	earlier := holdInvoice(t, 1, survivor)
	c.Signal(syscall.SIGSTOP, survivor)
	c.Restart(lost...)
	expectHigherToken(t, earlier, lost...)
}
