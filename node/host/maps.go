package host

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/node/internal/gossip"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func sortReplicas(rs []*placementv1.ReplicaStatus) {
	slices.SortFunc(rs, func(a, b *placementv1.ReplicaStatus) int { return cmp.Compare(a.Shard, b.Shard) })
}

// setMap takes a map into use if it is newer. It does not wait for the disk.
func (n *Node) setMap(m *placementv1.Map) {
	n.mapMu.Lock()
	defer n.mapMu.Unlock()
	if old := n.placed.Load(); old != nil && old.Generation >= m.Generation {
		return
	}
	n.placed.Store(m)
	close(n.mapMoved)
	n.mapMoved = make(chan struct{})
}

// newestMap is what a node begins with: the map that it kept, unless the meta
// shard's own snapshot has a newer one. The two are stored apart, and entries
// that a snapshot contains are not applied again.
func newestMap(kept *placementv1.Map, replicas []worker.Replica) *placementv1.Map {
	for _, r := range replicas {
		if r.Meta != nil && r.Meta.Map().Generation > kept.Generation {
			return r.Meta.Map()
		}
	}
	return kept
}

// watchMap returns the map in use and a channel that closes when it changes.
func (n *Node) watchMap() (*placementv1.Map, <-chan struct{}) {
	n.mapMu.Lock()
	defer n.mapMu.Unlock()
	return n.placed.Load(), n.mapMoved
}

// followMap tells everything that depends on the map of each new one, keeps it
// on disk, and then makes the workers host what it says. It asks other nodes for
// newer ones, since this node may have no replica of the meta shard, or one that
// waits for its first snapshot.
func (n *Node) followMap() {
	var stored uint64
	left := false
	for {
		m, moved := n.watchMap()
		if m != nil {
			n.connectPeers(m)
			n.gossip.SetSelf(func(g *gossip.Member) { g.MapGeneration = m.Generation })
			if !left && n.removed() {
				left = true
				n.log.Info("this node has left the cluster: it has nothing any more and can be stopped for good", "cluster", m.ClusterId)
				n.updateHealth()
			}
			if m.Generation != stored {
				err := n.saveMap(m)
				if err == nil {
					err = n.place(m)
				}
				if err != nil {
					n.log.Warn("the placement map could not be followed; trying on", "error", err)
				} else {
					stored = m.Generation
				}
			}
			n.pullMap(m.Generation)
		}
		select {
		case <-n.ctx.Done():
			return
		case <-moved:
		case <-time.After(time.Second):
		}
	}
}

// pullMap asks the nodes that gossip says have a newer map.
func (n *Node) pullMap(after uint64) {
	for _, g := range n.gossip.Members() {
		if g.ClusterID != n.clusterID() || g.MapGeneration <= after || g.Name == n.cfg.Name {
			continue
		}
		ctx, cancel := context.WithTimeout(n.ctx, 2*time.Second)
		r, err := placementv1.NewPlacementServiceClient(n.peers.get(g.Address)).GetMap(ctx, &placementv1.GetMapRequest{})
		cancel()
		if err == nil && r.Map != nil && r.Map.ClusterId == n.clusterID() && placement.Validate(r.Map) == nil {
			n.setMap(r.Map)
			return
		}
	}
}

// connectPeers tells the transport where every node is: by gossip if it is
// there, since a node that came back elsewhere can't be in the map before its
// shard has a quorum; the hello on each stream makes sure that it is the one.
func (n *Node) connectPeers(m *placementv1.Map) {
	n.transport.KeepPeers(func(id worker.NodeID) bool { return placement.NodeByID(m, uint64(id)) != nil })
	for _, p := range m.Nodes {
		if err := n.transport.SetPeer(worker.NodeID(p.Id), n.addressOf(p)); err != nil && n.ctx.Err() == nil {
			n.log.Warn("peer can't be connected", "peer", p.Name, "address", p.Address, "error", err)
		}
	}
}

func (n *Node) addressOf(p *placementv1.Node) string {
	for _, g := range n.gossip.Members() {
		if g.Node == p.Id && g.ClusterID == n.clusterID() {
			return g.Address
		}
	}
	return p.Address
}

// reportAddress makes the map agree with where this node is now.
func (n *Node) reportAddress() {
	r := n.running.Load()
	q := &nodev1.ReportRequest{ClusterId: r.clusterID, Node: uint64(r.node), Address: n.address,
		GatewayAddress: n.cfg.GatewayAddress, HttpAddress: n.cfg.HTTPAddress}
	told := "" // of failures
	for {
		m, moved := n.watchMap()
		self := nodeOf(m, uint64(r.node))
		if self == nil || (self.Address == q.Address && self.GatewayAddress == q.GatewayAddress && self.HttpAddress == q.HttpAddress) {
			select {
			case <-n.ctx.Done():
				return
			case <-moved:
			}
			continue
		}
		if err := n.checkClone(self.Address, backgroundCloneProbeTimeout); err != nil {
			n.fatal(err)
			return
		}
		ctx, cancel := context.WithTimeout(n.ctx, 2*time.Second)
		_, err := n.report(ctx, q)
		if status.Code(err) == codes.FailedPrecondition {
			if lead := nodeOf(m, uint64(n.leaders.get(0).Leader)); lead != nil {
				_, err = nodev1.NewPeerServiceClient(n.peers.get(n.addressOf(lead))).Report(ctx, q)
			} else {
				for _, o := range m.Nodes { // this node has no replica of the meta shard
					if _, err = nodev1.NewPeerServiceClient(n.peers.get(n.addressOf(o))).Report(ctx, q); err == nil {
						break
					}
				}
			}
		}
		cancel()
		switch text := status.Convert(err).Message(); {
		case err != nil && text != told && n.ctx.Err() == nil:
			// A cluster without a leader of its meta shard can't hear it yet.
			told = text
			n.log.Warn("the cluster was not told this node's addresses; trying on", "address", q.Address, "gateway", q.GatewayAddress, "http", q.HttpAddress, "error", text)
		case err == nil:
			told = ""
			n.log.Info("told the cluster this node's addresses", "address", q.Address, "gateway", q.GatewayAddress, "http", q.HttpAddress)
		}
		select {
		case <-n.ctx.Done():
			return
		case <-time.After(time.Second):
		}
	}
}

// report proposes a node's addresses if this node leads the meta shard.
func (n *Node) report(ctx context.Context, q *nodev1.ReportRequest) (*nodev1.ReportResponse, error) {
	if q.ClusterId != n.clusterID() || q.ClusterId == "" {
		return nil, status.Errorf(codes.PermissionDenied, "this node belongs to cluster %q, not %q", n.clusterID(), q.ClusterId)
	}
	m, err := n.proposeMap(ctx, placement.UpdateNode{Node: q.Node, Address: &q.Address, HTTPAddress: &q.HttpAddress, GatewayAddress: &q.GatewayAddress})
	if err != nil {
		return nil, err
	}
	return &nodev1.ReportResponse{Generation: m.Generation}, nil
}

// proposeMap changes the map through the meta shard's log.
func (n *Node) proposeMap(ctx context.Context, c placement.Command) (*placementv1.Map, error) {
	if !n.leaders.get(0).Ready {
		return nil, status.Error(codes.FailedPrecondition, "this node does not lead the meta shard")
	}
	switch c := c.(type) {
	case placement.AddNode:
		if placement.NodeByNonce(n.placed.Load(), c.Nonce) == nil { // else it asks once more
			n.vacate(ctx, c.Address, 0)
		}
	case placement.UpdateNode:
		n.vacate(ctx, *cmp.Or(c.Address, new(string)), c.Node)
	}
	id, wait := n.waiting.begin()
	n.loops()[n.loopOf(0)].post(func(in *worker.Input) {
		in.MapProposals = append(in.MapProposals, worker.MapProposal{ID: id, Data: placement.EncodeCommand(c)})
	})
	v, err := wait(ctx)
	if err != nil {
		return nil, status.FromContextError(err).Err()
	}
	done := v.(worker.MapProposed)
	switch {
	case done.Err == nil:
		return done.Map, nil
	case errors.Is(done.Err, worker.ErrNotLeader):
		return nil, status.Error(codes.FailedPrecondition, done.Err.Error())
	case errors.Is(done.Err, worker.ErrOutcomeUnknown), errors.Is(done.Err, worker.ErrOverloaded):
		return nil, status.Error(codes.Unavailable, done.Err.Error())
	default:
		return nil, status.Error(codes.InvalidArgument, done.Err.Error())
	}
}

// vacate takes an address from the node that the map lists there if another one
// answers there now: node, or one that has no id yet (0). A machine that lost its disk
// comes back as a new node at its old address, and those of containers change hands.
// Whose address is taken is nowhere until it reports another.
func (n *Node) vacate(ctx context.Context, address string, node uint64) {
	m, _ := n.watchMap()
	i := slices.IndexFunc(m.GetNodes(), func(o *placementv1.Node) bool { return o.Address == address && o.Id != node })
	if i < 0 {
		return
	}
	old := m.Nodes[i]
	ask, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	r, err := nodev1.NewPeerServiceClient(n.peers.get(address)).Status(ask, &nodev1.StatusRequest{})
	if err != nil || r.Status.GetNode() != node {
		return // the map's rules reject it
	}
	_, err = n.proposeMap(ctx, placement.UpdateNode{Node: old.Id, Address: new(old.Name + ".invalid:1"), HTTPAddress: new(""), GatewayAddress: new("")})
	n.log.Info("a node's address is another's now", "node", old.Name, "address", address, "error", err)
}
