//go:build system

package incidents

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/ops/test/netns"
	"github.com/mortise-lock/mortise/ops/test/wan"
)

// liveSide is the side of a fork that has the cluster's current state. Nothing may damage it.
type liveSide struct {
	*drill
	nodes []*cluster.Server
	// token is that of a hold that only this side has granted.
	token uint64
}

const liveLock = "granted-after-the-fork"

// holdOnLiveSide directs the drill to the given nodes, and takes a lock there that outlasts the test.
func (d *drill) holdOnLiveSide(nodes ...*cluster.Server) liveSide {
	d.GRPC, d.HTTP = nodes[0].GRPC, nodes[0].HTTP
	client := e2e.Open(d.T, "holder", 10*time.Minute, cluster.Endpoints(nodes)...)
	return liveSide{d, nodes, uint64(e2e.Lock(d.T, client, liveLock, time.Minute).Token())}
}

// checkIntact gives the sides time to meet, and then requires that every node and the gateways still serve the hold.
func (l liveSide) checkIntact(gateways ...*cluster.Server) {
	l.T.Helper()
	time.Sleep(12 * time.Second) // gossip retries its seeds every 10 s
	l.WaitReady(l.nodes...)
	for _, s := range slices.Concat(l.nodes, gateways) {
		if o := e2e.Describe(l.T, s.HTTP, liveLock); o["holder"] != "holder" || o.Number(l.T, "token") != l.token {
			l.T.Fatalf("%s shows %v, want the hold with token %d", s.Name, o, l.token)
		}
	}
}

// discard follows the advice of the finding: it stops the other side and empties its directories.
func (l liveSide) discard(stale ...*cluster.Server) {
	l.Kill(stale...)
	for _, s := range stale {
		l.check(os.RemoveAll(s.DataDir))
	}
	l.awaitCleared()
}

// rewriteConfig replaces the matches of a pattern in the config file of a stopped server.
func (d *drill) rewriteConfig(s *cluster.Server, pattern, replacement string) {
	text := regexp.MustCompile(pattern).ReplaceAll(e2e.Must(os.ReadFile(s.ConfigFile))(d.T), []byte(replacement))
	d.check(os.WriteFile(s.ConfigFile, text, 0o600))
}

// recoverOn recovers all shards from one node.
func (d *drill) recoverOn(s *cluster.Server, clusterID string) {
	cluster.Eventually(d.T, d.timeout, "mortise recover", func() error {
		time.Sleep(time.Second)
		_, err := e2e.Admin{T: d.T, Endpoints: []string{s.GRPC}}.Try("recover --unsafe --yes --cluster " + clusterID)
		return err
	})
}

// TestRecoveryOfReplacedNode replaces all hosts. An admin then powers on the first one, which finds none of its seeds,
// recovers it, and corrects its seeds.
func TestRecoveryOfReplacedNode(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	id, old, n1 := d.Status().Map.ClusterId, slices.Clone(d.Servers), d.Servers[0]
	time.Sleep(6 * time.Second) // for n1 to note that it has a lasting leader
	d.Kill(n1)
	died := time.Now()
	current := d.AddNodes(cluster.NodeSpecs(6)[3:]...)
	d.Restart(current...)
	d.GRPC = current[0].GRPC
	for _, s := range old {
		d.do("node decommission " + s.Name + " --yes --wait 3m")
	}
	d.Kill(old[1:]...)
	live := d.holdOnLiveSide(current...)

	d.rewriteConfig(n1, regexp.QuoteMeta(n1.Gossip.Listen), cluster.FreeAddr(t)) // so that no current node finds it
	d.Launch(n1)
	var table string
	cluster.Eventually(t, d.timeout, "the survivors", func() (err error) {
		table, err = e2e.Admin{T: t, Endpoints: []string{n1.GRPC}}.Try("recover -o table")
		return err
	})
	shown, err := time.Parse(time.RFC3339, regexp.MustCompile(`\S+T\S+Z`).FindString(table))
	if err != nil || shown.After(died) || died.Sub(shown) > time.Minute {
		t.Errorf("n1 died at %v, but mortise recover shows:\n%s", died.UTC(), table)
	}
	d.recoverOn(n1, id)
	d.Kill(n1)
	d.rewriteConfig(n1, `join: \[.*\]`, "join: ["+current[0].Gossip.Listen+"]")
	d.Launch(n1)
	live.checkIntact()
	d.expectFinding("split-brain",
		`This side: n\d at \S+, n\d at \S+, n\d at \S+\. The other side: n1 at \S+, recovered`)

	// A starting node has no quorum that could speak for it.
	d.Kill(current...)
	d.Launch(current...)
	live.checkIntact()
	d.expectFinding("split-brain", `The other side: n1 at`) // the restarted nodes have met n1 again

	// A new node that sees both sides cannot know which side to join.
	n7 := e2e.AddNode(d.Cluster, "n7", "z1")
	n7.Proc.WaitLog(t, "follow different histories", time.Minute)
	live.discard(n1)
	d.Restart(n1, n7)
}

// TestRecoveryBesideQuorum recovers a member that is only partitioned. The map of the others does not change, so the
// recovered map is derived from theirs. A standalone gateway reaches both sides throughout.
func TestRecoveryBesideQuorum(t *testing.T) {
	netns.SkipUnlessRoot(t)
	w := fixture.Regions{Net: e2e.Must(wan.New(1, 2))(t)}
	t.Cleanup(func() { _ = w.Net.Close() })
	specs := slices.Concat(w.NodeSpecs(0, "eu"), w.NodeSpecs(1, "eu"))
	for i := range specs {
		specs[i].Name = fmt.Sprint("n", i+1)
	}
	d := startDrill(t, specs...)
	id, n1, majority := d.Status().Map.ClusterId, d.Servers[0], slices.Clone(d.Servers[1:])
	gateway := d.StartGateway("g1", cluster.FreeAddr(t))
	w.SetLink(wan.Link{Cut: true})
	live := d.holdOnLiveSide(majority...)
	d.recoverOn(n1, id)
	time.Sleep(12 * time.Second) // for the majority to store that it has had a leader since
	w.SetLink(wan.Link{})
	live.checkIntact(gateway)
	d.expectFinding("split-brain", `This side: n2 at \S+, n3 at \S+\. The other side: n1 at \S+, recovered from n1`)

	// The gateway's first seed is n1.
	restarted := append([]*cluster.Server{gateway}, majority...)
	d.Kill(restarted...)
	d.Launch(majority...)
	d.WaitReady(majority...)
	d.Restart(gateway)
	live.checkIntact(gateway)

	live.discard(n1)
	d.Restart(n1)
}

// TestRestoredQuorum forms a second quorum from a replaced node and a copy of another node's disk, while the current
// nodes are off. A spare joins it, and gets the ID of a current node.
func TestRestoredQuorum(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	n1, n2 := d.Servers[0], d.Servers[1]
	d.Kill(n1)
	restored := &cluster.Server{
		Config: n2.Config, GRPC: cluster.FreeAddr(t), HTTP: cluster.FreeAddr(t),
		Env: []string{"XDG_STATE_HOME=" + t.TempDir()}, // another host has no lease file of n2
	}
	restored.DataDir = filepath.Join(t.TempDir(), "data")
	d.Signal(syscall.SIGINT, n2)
	d.WaitExited(n2)
	d.check(os.CopyFS(restored.DataDir, os.DirFS(n2.DataDir)))
	restored.ConfigFile = e2e.Edit(t, n2.ConfigFile, n2.DataDir, restored.DataDir, n2.GRPC, restored.GRPC,
		n2.HTTP, restored.HTTP, n2.Listen, cluster.FreeAddr(t), n2.Gossip.Listen, cluster.FreeAddr(t))
	d.Restart(n2)
	n4 := e2e.AddNode(d.Cluster, "n4", "z1")
	d.WaitReady(n4)
	d.GRPC = n2.GRPC
	d.do("node decommission n1 --yes --wait 3m")
	live, liveID := d.holdOnLiveSide(n2, d.Server("n3"), n4), d.NodeID(n4)

	d.Kill(live.nodes...)
	d.Servers = append(d.Servers, restored)
	d.Restart(n1, restored)
	spare := d.AddNodes(cluster.NodeSpec{Name: "spare", Zone: "z3"})[0]
	spare.Env = []string{"XDG_STATE_HOME=" + t.TempDir()}
	d.Restart(spare)
	spare.Proc.WaitLog(t, fmt.Sprintf(`joined.*node_id\D+%d\b`, liveID), time.Minute)
	d.Launch(live.nodes...)
	live.checkIntact()
	d.expectFinding("split-brain", `This side: n2 at \S+, n3 at \S+, n4 at \S+\. The other side: n1 .*spare at`)
	live.discard(n1, restored, spare)
	d.WaitCaughtUp(time.Minute)
}
