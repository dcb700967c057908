//go:build system

package incidents

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/host"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// TestSlowIncidentClocks lets a gateway and the CLI disagree with the clock of a node. That node runs in the test's
// process, because Linux has one wall clock for all processes.
func TestSlowIncidentClocks(t *testing.T) {
	t.Parallel()
	d := newDrill(cluster.New(t))
	n1, gateway := d.AddNodes(cluster.NodeSpecs(1)...)[0], d.AddGateway("edge", cluster.FreeAddr(t))
	var offset atomic.Int64
	node := e2e.Must(host.Open(host.Config{
		Name: n1.Name, Region: n1.Region, DataDir: n1.DataDir, Listen: n1.Listen,
		Gossip: host.GossipConfig{Listen: n1.Gossip.Listen}, Logger: slog.New(slog.DiscardHandler),
		ClusterKeys: clusterkey.NewRing(e2e.Must(config.ReadKeyFile(d.KeyFile()))(t)),
		Wall:        func() time.Time { return time.Now().Add(time.Duration(offset.Load())) },
		OnFatal:     func(err error) { t.Error(err) },
	}))(t)
	defer node.Kill()
	e2e.Must(placementv1.NewPlacementServiceClient(d.Dial(n1.Listen)).Init(t.Context(),
		&placementv1.InitRequest{Nodes: new(uint32(1))}))(t)
	d.GRPC = gateway.GRPC
	d.Restart(gateway)

	offset.Store(int64(time.Hour))
	d.expectFinding("server-clock", "gateway edge is 1h0m0s behind")
	d.expectFinding("caller-clock", "ahead of this machine's clock")
	offset.Store(0)
	d.awaitCleared()

	// The node is the only voter, so its clock sets the token counter.
	client := e2e.Open(t, "worker", time.Minute, gateway.GRPC)
	offset.Store(int64(20 * time.Second))
	e2e.Release(t, e2e.Lock(t, client, "invoice", time.Minute))
	offset.Store(0)
	d.expectFinding("tokens-ahead", "ahead of the nodes' clocks")
	d.awaitCleared()
}
