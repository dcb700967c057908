//go:build system

package regions

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/ops/test/netns"
	"github.com/mortise-lock/mortise/ops/test/wan"
	"github.com/mortise-lock/mortise/placement"
	mortise "github.com/mortise-lock/mortise/sdk"
)

var (
	lossRuns     = flag.Int("loss.runs", 1, "the clusters of TestLossyHomeRegion")
	lossNodes    = flag.Int("loss.nodes", 1, "the nodes in each of their first two regions: 1 or 3")
	lossBusy     = flag.Int("loss.busy", 13, "the holders that also keep acquiring; with 0, the shard is quiescent")
	lossRate     = flag.Float64("loss.rate", 0.3, "the fraction of packets that their home region loses")
	lossDuration = flag.Duration("loss.duration", 40*time.Second, "how long it loses them")
)

// startThreeRegions starts the regions "eu" and "us" with the given number of nodes, and "ap" with one. It returns the
// shard of the prefix "primary/", which survives a region and is led in "eu".
func startThreeRegions(t *testing.T, nodes int) (w *fixture.Regions, shard uint32) {
	t.Helper()
	netns.SkipUnlessRoot(t)
	w = &fixture.Regions{Net: e2e.Must(wan.New(nodes, nodes, 1))(t)}
	t.Cleanup(func() {
		if err := w.Net.Close(); err != nil {
			t.Error(err)
		}
	})
	loseHomePackets(w, 0)
	specs := slices.Concat(w.NodeSpecs(0, "eu"), w.NodeSpecs(1, "us"), w.NodeSpecs(2, "ap"))
	w.Cluster = cluster.StartNodes(t, specs...)
	w.Home, w.Far = w.Servers[:nodes], w.Servers[nodes:]
	w.Do("SetPin", func(ctx context.Context, api placementv1.PlacementServiceClient) error {
		_, err := api.SetPin(ctx, &placementv1.SetPinRequest{
			Prefix: "primary/", Region: "eu", SurvivesRegion: new(true), Actor: "test",
		})
		return err
	})
	cluster.Eventually(t, 3*time.Minute, "the pin to take effect", func() error {
		time.Sleep(time.Second) // a status costs more than the idle nodes do
		m := w.Status().Map
		id, _ := e2e.Must(placement.RouterFromMap(m))(t).Route("primary/x")
		shard = uint32(id)
		if err := fixture.CheckRehomed(m, "primary/", "eu"); err != nil {
			return err
		}
		if placement.OperatorOf(m, shard) != nil || !slices.Contains(w.Home, w.Leaders()[shard]) {
			return errors.New("its replicas or its leader have yet to move")
		}
		return nil
	})
	return w, shard
}

// loseHomePackets configures all links. Those to and from the first region lose a fraction of their packets.
func loseHomePackets(w *fixture.Regions, rate float64) {
	for i, from := range w.Net.Regions {
		for j, to := range w.Net.Regions {
			l := wan.Link{Delay: fixture.RoundTrip / 2}
			if i == 0 || j == 0 {
				l.Loss = rate
			}
			w.Net.Set(from, to, l)
		}
	}
}

// TestLossyHomeRegion checks that packet loss around a leader is no worse than a partition: the holders in the other
// two regions, which are a healthy quorum, keep their locks. The kernel's TCP retransmits, and clients use defaults.
func TestLossyHomeRegion(t *testing.T) {
	for run := range *lossRuns {
		t.Run(fmt.Sprint(run), func(t *testing.T) {
			t.Parallel()
			testLossyHomeRegion(t)
		})
	}
}

func testLossyHomeRegion(t *testing.T) {
	const holders = 13
	w, shard := startThreeRegions(t, *lossNodes)
	endpoints := [][]string{cluster.Endpoints(w.Far[:*lossNodes]), cluster.Endpoints(w.Far[*lossNodes:])}
	var held []*mortise.Grant
	for i := range holders {
		client := e2e.OpenWith(t, mortise.Config{Endpoints: endpoints[i%2]})
		held = append(held, e2e.Lock(t, client, fmt.Sprint("primary/", i), 20*time.Second))
		if i < *lossBusy {
			go keepLocking(t.Context(), client, fmt.Sprint("primary/busy/", i))
		}
		time.Sleep(100 * time.Millisecond) // the fault meets every phase of a renewal
	}
	time.Sleep(5 * time.Second)
	w.RequireHeld(held, "before the fault")

	began, replaced := time.Now(), "never"
	leadsAway := watchElections(w, w.Far, shard)
	loseHomePackets(w, *lossRate)
	for time.Since(began) < *lossDuration {
		time.Sleep(250 * time.Millisecond)
		if replaced == "never" && leadsAway() {
			replaced = fmt.Sprint("after ", time.Since(began).Round(100*time.Millisecond))
		}
	}
	lost := slices.DeleteFunc(slices.Clone(held), func(g *mortise.Grant) bool { return g.Err() == nil })
	e2e.Figure(t, "%d of %d holds lost; leader replaced: %s", len(lost), holders, replaced)
	w.RequireHeld(held, "during the fault")
}

// keepLocking acquires and releases a lock until ctx is done. It ignores errors, as P12 omits such short holds.
func keepLocking(ctx context.Context, client *mortise.Client, name string) {
	for ; ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
		if g, err := client.Lock(ctx, name); err == nil {
			_ = g.Release(ctx)
		}
	}
}

// watchElections returns a function that reports whether one of the nodes leads a shard. It asks those nodes directly,
// because the cluster's status would wait for the lossy region.
func watchElections(w *fixture.Regions, nodes []*cluster.Server, shard uint32) (leads func() bool) {
	var peers []nodev1.PeerServiceClient
	for _, s := range nodes {
		peers = append(peers, nodev1.NewPeerServiceClient(w.Dial(s.Listen)))
	}
	return func() bool {
		for _, p := range peers {
			status := e2e.Must(p.Status(e2e.Within(w.T, 20*time.Second), &nodev1.StatusRequest{}))(w.T).Status
			for _, r := range status.Replicas {
				if r.Shard == shard && r.Role == "LEADER" {
					return true
				}
			}
		}
		return false
	}
}

// TestIdleTrafficBetweenRegions measures the bytes that seven idle nodes send between three regions, including the
// headers of IP packets, for which clouds charge.
func TestIdleTrafficBetweenRegions(t *testing.T) {
	const window, month, limit = 20 * time.Second, 30 * 24 * time.Hour, 350 // GB a month
	e2e.ParallelUnlessLong(t)
	w, _ := startThreeRegions(t, 3)
	time.Sleep(10 * time.Second) // the shards become quiescent
	read := func() (bytes [4]uint64) {
		for _, from := range w.Net.Regions {
			for _, to := range w.Net.Regions {
				s := w.Net.Stats(from, to)
				for i, n := range []uint64{s.FullTCPBytes, s.SmallTCPBytes, s.TCPHeaderBytes, s.OtherBytes} {
					bytes[i] += n
				}
			}
		}
		return bytes
	}
	began, before := time.Now(), read()
	time.Sleep(window)
	after, total := read(), 0.0
	var parts []string
	for i, name := range []string{"TCP data in full packets", "other TCP data", "TCP/IP headers", "UDP"} {
		gigabytes := float64(after[i]-before[i]) / 1e9 * float64(month) / float64(time.Since(began))
		total, parts = total+gigabytes, append(parts, fmt.Sprintf("%.0f of %s", gigabytes, name))
	}
	e2e.Figure(t, "%.0f GB a month: %s", total, strings.Join(parts, ", "))
	if total > limit {
		t.Errorf("want at most %d GB", limit)
	}
}
