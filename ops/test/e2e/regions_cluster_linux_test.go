package e2e

import (
	"context"
	"fmt"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/netns"
	"github.com/mortise-lock/mortise/ops/test/wan"
	"github.com/mortise-lock/mortise/placement"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// roundTrip is the RTT between the two regions.
const roundTrip = 80 * time.Millisecond

// regions is a cluster that spans the regions "eu" and "us". The test process reaches both without delay, so
// a client is located in the region whose gateways it uses.
type regions struct {
	*cluster.Cluster
	net *wan.Network
	// The nodes of the home region "eu", which initially owns all lock names, and those of the far region
	// "us".
	home, far []*cluster.Server
}

// startRegions starts a cluster with the given number of nodes per region. The network has an unused third
// region with twice as many hosts, for a single-region baseline cluster.
func startRegions(t *testing.T, nodes int) *regions {
	t.Helper()
	netns.SkipUnlessRoot(t)
	net, err := wan.New(nodes, nodes, 2*nodes)
	if err != nil {
		t.Fatal(err)
	}
	w := &regions{net: net}
	t.Cleanup(func() {
		if there, back := w.counts(); t.Failed() {
			t.Logf("packets eu to us %+v, us to eu %+v; a large relay lag means that the machine was overloaded",
				there, back)
		}
		if err := net.Close(); err != nil {
			t.Error(err)
		}
	})
	w.setLink(wan.Link{Delay: roundTrip / 2})
	started := time.Now()
	w.Cluster = cluster.StartNodes(t, append(w.nodeSpecs(0, "eu"), w.nodeSpecs(1, "us")...)...)
	w.home, w.far = w.Servers[:nodes], w.Servers[nodes:]
	t.Logf("two regions with %d nodes each served after %v", nodes, time.Since(started).Round(time.Millisecond))
	return w
}

// nodeSpecs returns one node for each host in a region of the network.
func (w *regions) nodeSpecs(region int, name string) (out []cluster.NodeSpec) {
	r := w.net.Regions[region]
	for i, addr := range r.Addrs {
		out = append(out, cluster.NodeSpec{Name: fmt.Sprint(name, i+1), Region: name, IP: addr, Namespace: r.Namespace})
	}
	return out
}

// setLink configures both directions of the link between the two regions.
func (w *regions) setLink(l wan.Link) {
	w.net.Set(w.net.Regions[0], w.net.Regions[1], l)
	w.net.Set(w.net.Regions[1], w.net.Regions[0], l)
}

// counts returns the packet counters from "eu" to "us" and back.
func (w *regions) counts() (there, back wan.Stats) {
	return w.net.Stats(w.net.Regions[0], w.net.Regions[1]), w.net.Stats(w.net.Regions[1], w.net.Regions[0])
}

// requireHeld fails the test immediately if any of the grants was lost.
func (w *regions) requireHeld(held []*mortise.Grant, when string) {
	w.T.Helper()
	lost := 0
	for _, g := range held {
		if err := g.Err(); err != nil {
			lost++
			if lost <= 3 {
				w.T.Errorf("%s: %v", when, err)
			}
		}
	}
	if lost > 0 {
		w.T.Fatalf("%s: %d of %d locks were lost", when, lost, len(held))
	}
}

// pin sets the home region of a prefix and waits for the resulting migrations.
func (w *regions) pin(prefix, region string) {
	w.T.Helper()
	started := time.Now()
	w.do("SetPin", func(ctx context.Context, api placementv1.PlacementServiceClient) error {
		_, err := api.SetPin(ctx, &placementv1.SetPinRequest{Prefix: prefix, Region: region, Actor: "test"})
		return err
	})
	cluster.Eventually(w.T, time.Minute, fmt.Sprintf("the names of %q to be in %s", prefix, region), func() error {
		return checkRehomed(w.Status().Map, prefix, region)
	})
	w.T.Logf("the names of %q were in %s after %v", prefix, region, time.Since(started).Round(time.Millisecond))
}

// do calls the placement service until it succeeds.
func (w *regions) do(desc string, f func(context.Context, placementv1.PlacementServiceClient) error) {
	w.T.Helper()
	cluster.Eventually(w.T, 30*time.Second, desc, func() error {
		ctx, cancel := context.WithTimeout(w.T.Context(), 10*time.Second)
		defer cancel()
		return f(ctx, w.Placement())
	})
}

// checkRehomed returns an error unless prefix is pinned to region and all migrations have finished.
func checkRehomed(m *placementv1.Map, prefix, region string) error {
	if pin := placement.PinOf(m, prefix); pin.Prefix != prefix || pin.Region != region {
		return fmt.Errorf("map generation %d does not have the pin", m.Generation)
	}
	if len(m.Migrations) > 0 {
		return fmt.Errorf("%d migrations in flight", len(m.Migrations))
	}
	if misplaced := placement.MisplacedNames(m); len(misplaced) > 0 {
		return fmt.Errorf("shard %d has names that belong in %s", misplaced[0].Shard, misplaced[0].Region)
	}
	return nil
}

// namesIn returns one lock name, prefixed with the region's name, for each shard of the region that owns
// names.
func (w *regions) namesIn(region string) (names []string) {
	w.T.Helper()
	m := w.Status().Map
	r, err := placement.RouterFromMap(m)
	if err != nil {
		w.T.Fatal(err)
	}
	missing := map[uint32]bool{}
	for _, s := range m.Shards {
		if s.Region == region && len(s.Owns) > 0 {
			missing[s.Id] = true
		}
	}
	for i := 0; len(missing) > 0; i++ {
		name := fmt.Sprintf("%s/any/%d", region, i)
		if id, _ := r.Route(name); missing[uint32(id)] {
			delete(missing, uint32(id))
			names = append(names, name)
		}
		if i > 100_000 {
			w.T.Fatalf("shards %v of %s have no names under %s/", missing, region, region)
		}
	}
	return names
}

// regionLoad is a load whose clients and locks are in the same region.
type regionLoad struct {
	*load
	region    string
	endpoints []string // of the region's gateways
	took      latencies
}

// loads starts a regionLoad in each region. The prefix "us/" must already be pinned to "us".
func (w *regions) loads(clients int, ttl time.Duration) []*regionLoad {
	w.T.Helper()
	out := []*regionLoad{
		{region: "eu", endpoints: cluster.Endpoints(w.home)}, {region: "us", endpoints: cluster.Endpoints(w.far)},
	}
	for _, s := range out {
		s.load = startLoad(w.T, loadSpec{clients: clients, ttl: ttl, think: 200 * time.Millisecond, names: 8,
			contested: 10, timeout: 20 * time.Second, prefix: s.region,
			observe: func(_ string, acquire, _ time.Duration) { s.took.add(acquire) }}, s.endpoints...)
	}
	return out
}
