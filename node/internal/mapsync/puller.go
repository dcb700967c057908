package mapsync

import (
	"errors"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/placement"
)

// pullMapTimeout bounds each call of a Puller.
const pullMapTimeout = 2 * time.Second

// Puller fetches maps from peers. It is the only source of maps for a node without an initialized replica of the meta
// shard, and it finds the nodes that have another history.
type Puller struct {
	Proc  *process.Process
	Maps  *storage.Maps
	Peers *directory.Directory
	// Announced returns the map generation that a node has recently announced, or 0.
	Announced func(node uint64) uint64
}

// Pull adopts a newer map from a peer that announces one, or else records the peers that have another history. Calls
// must not overlap.
func (p *Puller) Pull() {
	current := p.Maps.Get()
	var forks []*placementv1.Fork
	reasons := map[string]error{}
	for _, peer := range p.candidates(current) {
		m, _ := p.Peers.FetchMap(peer.Address, pullMapTimeout)
		if m.GetClusterId() != current.ClusterId {
			continue
		}
		switch err := p.Peers.CheckHistory(current, m, peer.Address, pullMapTimeout); {
		case errors.Is(err, placement.ErrForked):
			peer.Recovery = placement.LastRecovery(m.Lineage)
			forks, reasons[peer.Address] = append(forks, peer), err
		case err == nil && lifecycle.Supersedes(m, current):
			if err := placement.CheckVersion(m); err != nil {
				p.Proc.Fatal(err)
			} else {
				p.Maps.Set(m)
			}
			return
		}
	}
	for _, f := range p.Peers.SetForks(forks) {
		p.Proc.Log.Warn("refusing to work with a node; if that lasts, see mortise cluster diagnose",
			"peer", f.Name, "address", f.Address, "reason", reasons[f.Address])
	}
}

// candidates returns the names and addresses of the peers that announce a map that is neither the current one nor its
// ancestor. Gossip tells only a few random members, so its announcements are often lost while most members are dead.
// Probes are repeated, but they pass only between nodes that are in each other's maps.
func (p *Puller) candidates(current *placementv1.Map) (all []*placementv1.Fork) {
	add := func(name, address string) {
		// Gossip still lists the lost nodes after a recovery, and each would delay the next map by a timeout.
		if address != p.Proc.Address && !p.Peers.Conns.Silent(address) &&
			!slices.ContainsFunc(all, func(f *placementv1.Fork) bool { return f.Address == address }) {
			all = append(all, &placementv1.Fork{Name: name, Address: address})
		}
	}
	members := p.Peers.Gossip.Members()
	for _, c := range p.Peers.Gossip.NameConflicts() { // both sides of a fork can have a node of one name
		members = append(members, c.Other)
	}
	for _, g := range members {
		// A starting node announces no generation.
		if g.ClusterID == current.ClusterId && g.MapGeneration != 0 && (g.MapGeneration > current.Generation ||
			!placement.Includes(current.Lineage, g.MapSegment, g.MapGeneration)) {
			add(g.Name, g.Address)
		}
	}
	for _, n := range current.Nodes {
		if p.Announced(n.Id) > current.Generation {
			add(n.Name, p.Peers.AddressOf(n))
		}
	}
	return all
}
