package mapsync

import (
	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/peertable"
	"github.com/mortise-lock/mortise/internal/network/relay"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/gossip"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/startup"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/node/internal/workerpool"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

// Follower applies each new placement map to the transport, gossip, the disk and the workers.
type Follower struct {
	Proc      *process.Process
	Maps      *storage.Maps
	Peers     *directory.Directory
	Identity  *startup.IdentityChecker
	Node      worker.NodeID
	Replicas  *lifecycle.Manager
	Workers   *workerpool.Pool
	Transport *transport.Transport
	// OnChange is called after a new map has been applied.
	OnChange func()
}

// Run returns when the node stops.
func (f *Follower) Run() {
	applied, removed := uint64(0), false
	for {
		m, changed := f.Maps.Watch()
		f.connectPeers(m)
		f.Peers.Gossip.SetSelf(func(g *gossip.Member) {
			g.MapGeneration, g.MapSegment = m.Generation, placement.LastSegment(m.Lineage).GetId()
		})
		if !removed && placement.KnownNode(m, uint64(f.Node)) == nil {
			removed = true
			f.Proc.Log.Info("this node has left the cluster and can be shut down", "cluster", m.ClusterId)
		}
		if m.Generation != applied {
			if err := f.apply(m); err != nil {
				f.Proc.Log.Warn("failed to apply the placement map; retrying", "error", err)
			} else {
				applied = m.Generation
			}
			if err := f.Identity.CheckName(m); err != nil {
				f.Proc.Fatal(err)
				return
			}
			f.OnChange()
		}
		select {
		case <-f.Proc.Ctx.Done():
			return
		case <-changed:
		case <-await.Next(lifecycle.MapPollInterval):
		}
	}
}

// apply persists m and only then passes it to the workers, so that a restart completes any interrupted change.
func (f *Follower) apply(m *placementv1.Map) error {
	if err := f.Maps.Save(m); err != nil {
		return err
	}
	byWorker, err := f.Replicas.Place(m, f.Workers)
	for i, p := range byWorker {
		f.Workers.Loops[i].Post(func(in *worker.Input) { in.Placement = p })
	}
	return err
}

// connectPeers updates the set of peers, and their addresses, in the transport and the connection pool.
func (f *Follower) connectPeers(m *placementv1.Map) {
	f.Transport.KeepPeers(func(id worker.NodeID) bool { return placement.NodeByID(m, uint64(id)) != nil })
	var peers []relay.Node
	members := f.Peers.Members()
	for _, p := range m.Nodes {
		address := directory.AddressAmong(members, m.ClusterId, p)
		if worker.NodeID(p.Id) != f.Node {
			peers = append(peers, relay.Node{
				Node: peertable.Node{ID: p.Id, Region: p.Region}, Address: address, MapAddress: p.Address,
			})
		}
		err := f.Transport.SetPeer(worker.NodeID(p.Id), address)
		if err != nil && f.Proc.Ctx.Err() == nil {
			f.Proc.Log.Warn("failed to connect to peer", "peer", p.Name, "address", p.Address, "error", err)
		}
	}
	f.Peers.Conns.SetNodes(peers)
}
