//go:build system

package failures

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/placement"
)

// TestReadyWhileSomeShardsServe takes the quorum of some shards. A load balancer must keep the gateways for the others.
func TestReadyWhileSomeShardsServe(t *testing.T) {
	t.Parallel()
	specs := cluster.NodeSpecs(4)
	for i := range specs {
		specs[i].Zone, specs[i].ExtraConfig = "z", "metrics_listen: "+cluster.FreeAddr(t)+"\n"
	}
	c := cluster.StartNodes(t, specs...)
	m := c.Status().Map
	voter := func(i int) *cluster.Server { return c.Server(placement.NodeName(m, m.Shards[1].Replicas[i].Node)) }
	s := voter(2)
	c.Kill(voter(0), voter(1))
	time.Sleep(5 * time.Second) // the leaders without a quorum step down
	probe := healthpb.NewHealthClient(c.Dial(s.GRPC))
	cluster.Eventually(t, 20*time.Second, "all probes to pass", func() error {
		for address, want := range map[string]string{s.HTTP: "partly ready", s.MetricsListen: "ok"} {
			if code, body, err := c.Get(address, "/readyz"); code != http.StatusOK || e2e.WantText(body, want) != nil {
				return fmt.Errorf("%s: %d %s %v", address, code, body, err)
			}
		}
		r, err := probe.Check(t.Context(), new(healthpb.HealthCheckRequest))
		if r.GetStatus() != healthpb.HealthCheckResponse_SERVING {
			return fmt.Errorf("gRPC health: %v %v", r, err)
		}
		return nil
	})
}

// TestReadyWithoutOwnShards takes the quorum of every lock shard on a node whose gateway still serves another region.
func TestReadyWithoutOwnShards(t *testing.T) {
	t.Parallel()
	c, specs, metrics := cluster.New(t), cluster.NodeSpecs(4), cluster.FreeAddr(t)
	for i, region := range []string{"eu", "us", "us", "us"} {
		specs[i].Region = region
	}
	specs[1].ExtraConfig = "metrics_listen: " + metrics + "\n"
	c.Launch(c.AddNodes(specs...)...)
	c.Init("--shards", "1")
	c.WaitReady(c.Servers...)
	c.Kill(c.Servers[2:]...)
	time.Sleep(8 * time.Second) // several election timeouts, after which the survivor knows no leader
	if code, body, err := c.Get(metrics, "/readyz"); code != http.StatusOK {
		t.Errorf("/readyz of the survivor: %d %s %v", code, body, err)
	}
}
