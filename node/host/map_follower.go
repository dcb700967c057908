package host

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/relay"
	"github.com/mortise-lock/mortise/internal/network/relay/paths"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/gossip"
	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

// pullMapTimeout bounds the call that fetches a newer map from a peer.
const pullMapTimeout = 2 * time.Second

// mapFollower applies each new placement map to the transport, gossip, the disk and the workers.
type mapFollower struct {
	proc      *process
	maps      *mapStore
	peers     *peerDirectory
	identity  *identityChecker
	node      worker.NodeID
	replicas  *lifecycle.Manager
	workers   *workerPool
	transport *transport.Transport
	// announced returns the map generation that a node has recently announced, or 0.
	announced func(node uint64) uint64
	// onChange is called after a new map has been applied.
	onChange func()
}

// run returns when the node stops.
func (f *mapFollower) run() {
	applied, removed := uint64(0), false
	for {
		m, changed := f.maps.watch()
		f.connectPeers(m)
		f.peers.gossip.SetSelf(func(g *gossip.Member) { g.MapGeneration = m.Generation })
		if !removed && placement.NodeByID(m, uint64(f.node)) == nil {
			removed = true
			f.proc.log.Info("this node has left the cluster and can be shut down", "cluster", m.ClusterId)
		}
		if m.Generation != applied {
			if err := f.apply(m); err != nil {
				f.proc.log.Warn("failed to apply the placement map; retrying", "error", err)
			} else {
				applied = m.Generation
			}
			if err := f.identity.checkName(m); err != nil {
				f.proc.fatal(err)
				return
			}
			f.onChange()
		}
		f.pull(m)
		select {
		case <-f.proc.ctx.Done():
			return
		case <-changed:
		case <-await.Next(lifecycle.MapPollInterval):
		}
	}
}

// apply persists m and only then passes it to the workers, so that a restart completes any interrupted change.
func (f *mapFollower) apply(m *placementv1.Map) error {
	if err := f.maps.save(m); err != nil {
		return err
	}
	byWorker, err := f.replicas.Place(m, f.workers)
	for i, p := range byWorker {
		f.workers.loops[i].post(func(in *worker.Input) { in.Placement = p })
	}
	return err
}

// pull fetches a newer map from a peer that announces one. This is the only source of maps for a node without an
// initialized replica of the meta shard.
func (f *mapFollower) pull(current *placementv1.Map) {
	for _, address := range f.peersAhead(current) {
		if m, _ := f.peers.fetchMap(address, pullMapTimeout); lifecycle.Supersedes(m, current) {
			if err := placement.CheckVersion(m); err != nil {
				f.proc.fatal(err)
			} else {
				f.maps.set(m)
			}
			return
		}
	}
}

// peersAhead returns the addresses of the peers that announce a newer map. Gossip tells only a few random members, so
// its announcements are often lost while most members are dead. Beacons are repeated, but they pass only between nodes
// that are in each other's maps.
func (f *mapFollower) peersAhead(current *placementv1.Map) (addresses []string) {
	for _, g := range f.peers.gossip.Members() {
		if g.ClusterID == current.ClusterId && g.MapGeneration > current.Generation && g.Name != f.proc.cfg.Name {
			addresses = append(addresses, g.Address)
		}
	}
	for _, p := range current.Nodes {
		if f.announced(p.Id) <= current.Generation {
			continue
		}
		if address := f.peers.addressOf(p); !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	return addresses
}

// connectPeers updates the set of peers, and their addresses, in the transport and the connection pool.
func (f *mapFollower) connectPeers(m *placementv1.Map) {
	f.transport.KeepPeers(func(id worker.NodeID) bool { return placement.NodeByID(m, uint64(id)) != nil })
	var peers []relay.Node
	members := f.peers.gossip.Members()
	for _, p := range m.Nodes {
		address := addressAmong(members, m.ClusterId, p)
		if worker.NodeID(p.Id) != f.node {
			peers = append(peers, relay.Node{
				Node: paths.Node{ID: p.Id, Region: p.Region}, Address: address, MapAddress: p.Address,
			})
		}
		err := f.transport.SetPeer(worker.NodeID(p.Id), address)
		if err != nil && f.proc.ctx.Err() == nil {
			f.proc.log.Warn("failed to connect to peer", "peer", p.Name, "address", p.Address, "error", err)
		}
	}
	f.peers.conns.SetNodes(peers)
}
