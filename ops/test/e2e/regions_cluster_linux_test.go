package e2e

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/wan"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// roundTrip is the distance between two regions.
const roundTrip = 80 * time.Millisecond

// regions is a cluster over two regions that are a round trip apart. The test itself is
// near to both: whoever asks the gateways of one region is a client in that region.
type regions struct {
	*cluster
	net *wan.Network
	// home has all names at first, far none.
	home, far []*server
}

// startRegions starts a cluster with that many nodes in each region, and makes a third
// region with as many hosts as both, which is empty.
func startRegions(t *testing.T, nodes int) *regions {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("run as root to enable: the test creates network namespaces")
	}
	net, err := wan.New(nodes, nodes, 2*nodes)
	if err != nil {
		t.Fatal(err)
	}
	w := &regions{net: net}
	t.Cleanup(func() {
		if there, back := w.counts(); t.Failed() {
			t.Logf("packets there %+v, back %+v; where the relay was late by much, the machine was too busy to tell anything", there, back)
		}
		if err := net.Close(); err != nil {
			t.Error(err)
		}
	})
	w.link(wan.Link{Delay: roundTrip / 2})
	begun := time.Now()
	w.cluster = startAt(t, append(w.places(0, "eu"), w.places(1, "us")...)...)
	w.home, w.far = w.servers[:nodes], w.servers[nodes:]
	t.Logf("two regions with %d nodes each served after %v", nodes, time.Since(begun).Round(time.Millisecond))
	return w
}

// places are those of a region of the network.
func (w *regions) places(region int, name string) (out []place) {
	r := w.net.Regions[region]
	for i, addr := range r.Addrs {
		out = append(out, place{fmt.Sprintf("%s%d", name, i+1), name, addr + ":7601", r.Command})
	}
	return out
}

// link changes both directions between the two regions.
func (w *regions) link(l wan.Link) {
	w.net.Set(w.net.Regions[0], w.net.Regions[1], l)
	w.net.Set(w.net.Regions[1], w.net.Regions[0], l)
}

// counts are those of the two directions.
func (w *regions) counts() (there, back wan.Count) {
	return w.net.Count(w.net.Regions[0], w.net.Regions[1]), w.net.Count(w.net.Regions[1], w.net.Regions[0])
}

// keeps ends the test if a lock was lost.
func (w *regions) keeps(held []*mortise.Grant, when string) {
	w.t.Helper()
	lost := 0
	for _, g := range held {
		if err := g.Err(); err != nil {
			if lost++; lost <= 3 {
				w.t.Errorf("%s: %v", when, err)
			}
		}
	}
	if lost > 0 {
		w.t.Fatalf("%s: %d of %d locks were lost", when, lost, len(held))
	}
}

// gateways are the gRPC addresses of servers.
func gateways(servers []*server) (out []string) {
	for _, s := range servers {
		out = append(out, s.grpc)
	}
	return out
}

// pin gives the names of a prefix a home, and waits until all are there.
func (w *regions) pin(prefix, region string) {
	w.t.Helper()
	begun := time.Now()
	w.do("SetPin", func(ctx context.Context, api placementv1.PlacementServiceClient) error {
		_, err := api.SetPin(ctx, &placementv1.SetPinRequest{Prefix: prefix, Region: region, Actor: "test"})
		return err
	})
	eventually(w.t, time.Minute, fmt.Sprintf("the names of %q to be in %s", prefix, region), func() error { return atHome(w.status().Map, prefix, region) })
	w.t.Logf("the names of %q were in %s after %v", prefix, region, time.Since(begun).Round(time.Millisecond))
}

// do calls the placement service until it succeeds.
func (w *regions) do(what string, f func(context.Context, placementv1.PlacementServiceClient) error) {
	w.t.Helper()
	eventually(w.t, 30*time.Second, what, func() error {
		ctx, cancel := context.WithTimeout(w.t.Context(), 10*time.Second)
		defer cancel()
		return f(ctx, placementv1.NewPlacementServiceClient(dial(w.t, w.grpc)))
	})
}

// atHome tells what keeps the names of a prefix from being in a region.
func atHome(m *placementv1.Map, prefix, region string) error {
	if pin := placement.PinOf(m, prefix); pin.Prefix != prefix || pin.Region != region {
		return fmt.Errorf("this map, of generation %d, has no such pin yet", m.Generation)
	}
	if len(m.Migrations) > 0 {
		return fmt.Errorf("%d migrations are under way", len(m.Migrations))
	}
	if astray := placement.Astray(m); len(astray) > 0 {
		return fmt.Errorf("shard %d has names that belong in %s", astray[0].Shard, astray[0].Region)
	}
	return nil
}

// namesIn finds a name for each of a region's shards that has some; they begin with the
// region's name.
func (w *regions) namesIn(region string) (names []string) {
	w.t.Helper()
	m := w.status().Map
	r, err := placement.RouterFromMap(m)
	if err != nil {
		w.t.Fatal(err)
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
			w.t.Fatalf("shards %v of %s have no names under %s/", missing, region, region)
		}
	}
	return names
}

// side is one of the regions with clients that use names whose home it is.
type side struct {
	*load
	region string
	at     []string // gateways
	took   latencies
}

// sides puts load on both regions. Names of us/ must have their home there.
func (w *regions) sides(clients int, ttl time.Duration) []*side {
	w.t.Helper()
	out := []*side{{region: "eu", at: gateways(w.home)}, {region: "us", at: gateways(w.far)}}
	for _, s := range out {
		s.load = startLoad(w.t, loadSpec{clients: clients, ttl: ttl, think: 200 * time.Millisecond, names: 8, contested: 10, patience: 20 * time.Second, under: s.region,
			took: func(_ string, acquire, _ time.Duration) { s.took.add(acquire) }}, s.at...)
	}
	return out
}
