package directory

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/placement/fork"
)

// FetchMap returns the unvalidated map of the node at address, which may have any history, or nil and the error of the
// call.
func (d *Directory) FetchMap(address string, timeout time.Duration) (*placementv1.Map, error) {
	ctx, cancel := context.WithTimeout(d.Proc.Ctx, timeout)
	defer cancel()
	client := placementv1.NewPlacementServiceClient(d.Conns.ConnToAnyHistory(address))
	r, err := client.GetMap(ctx, &placementv1.GetMapRequest{})
	return r.GetMap(), err
}

// CheckHistory returns an error unless this node, with the map own, may follow the history of a map that it has fetched
// from address. See fork.Judge.
func (d *Directory) CheckHistory(own, fetched *placementv1.Map, address string, timeout time.Duration) error {
	judge := fork.Judge{Conns: d.Conns, Timeout: timeout, LeaderlessMS: d.LastLeaders.MetaLeaderlessMS()}
	return judge.Check(d.Proc.Ctx, own, fetched, address)
}

// NewestMap returns the newest of m and those maps of its peers that this node may adopt. It waits for gossip to try
// its seeds, because all nodes of m may have been replaced.
func (d *Directory) NewestMap(m *placementv1.Map) *placementv1.Map {
	timeout := cmp.Or(d.Proc.Config.CloneTimeout, lifecycle.CatchUpTimeout(m, d.Proc.Config.Region))
	ctx, cancel := context.WithTimeout(d.Proc.Ctx, timeout)
	defer cancel()
	listed, discovered := map[string]bool{}, map[string]bool{}
	for _, p := range m.Nodes {
		listed[p.Address] = true
	}
	offers := d.fetchAll(listed, timeout)
	await.Receive(ctx, d.Gossip.SeedsTried())
	for _, g := range d.Gossip.Members() {
		if g.ClusterID == m.ClusterId && !listed[g.Address] {
			discovered[g.Address] = true
		}
	}
	offers = append(offers, d.fetchAll(discovered, timeout)...)
	// A recovered map has the highest generation. It is thus judged by the newest map of this node's own history, which
	// knows best whether the recovery was needed.
	slices.SortFunc(offers, func(a, b offer) int { return cmp.Compare(a.m.GetGeneration(), b.m.GetGeneration()) })
	for _, o := range offers {
		if lifecycle.Supersedes(o.m, m) && d.CheckHistory(m, o.m, o.address, timeout) == nil {
			m = o.m
		}
	}
	return m
}

// offer is the map of the node at an address, or nil if that node has not sent one.
type offer struct {
	address string
	m       *placementv1.Map
}

// fetchAll queries the other nodes at the addresses in parallel.
func (d *Directory) fetchAll(addresses map[string]bool, timeout time.Duration) (offers []offer) {
	delete(addresses, d.Proc.Address)
	results := make(chan offer, len(addresses))
	for address := range addresses {
		go func() {
			fetched, _ := d.FetchMap(address, timeout)
			results <- offer{address, fetched}
		}()
	}
	for range addresses {
		offers = append(offers, <-results)
	}
	return offers
}
