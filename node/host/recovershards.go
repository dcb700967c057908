package host

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/node/driver"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// RecoverShards implements PlacementService. A lock shard's recovery is a change of the
// map like any other, and its nodes follow. The meta shard has nobody to record it: the
// survivor's own node makes the map with which it goes on.
func (a admin) RecoverShards(ctx context.Context, q *placementv1.RecoverShardsRequest) (*placementv1.RecoverShardsResponse, error) {
	n := a.n
	m, _ := n.watchMap()
	if m == nil {
		return nil, n.noCluster()
	}
	if err := placement.CheckAuthor(q.Actor, q.Reason); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	meta := slices.ContainsFunc(q.Survivors, func(s *placementv1.Survivor) bool { return s.GetShard() == 0 })
	switch {
	case q.Actor == "":
		return nil, status.Error(codes.InvalidArgument, "by must say who asks")
	case len(q.Survivors) == 0:
		return nil, status.Error(codes.InvalidArgument, "survivors must name a replica")
	case meta && len(q.Survivors) > 1:
		return nil, status.Error(codes.InvalidArgument, "survivors must name the replica of the meta shard alone: it records what becomes of the others")
	case !meta:
		return atDriver(ctx, n, q, func(d *driver.Driver, ctx context.Context, q *placementv1.RecoverShardsRequest) (*placementv1.RecoverShardsResponse, error) {
			if _, err := a.mayRecover(ctx, q.Survivors); err != nil {
				return nil, err
			}
			return d.RecoverShards(ctx, q)
		}, placementv1.NewPlacementServiceClient, placementv1.PlacementServiceClient.RecoverShards)
	}
	r := placement.ReplicaByID(m.Shards[0], q.Survivors[0].Replica)
	if r == nil {
		return nil, status.Errorf(codes.InvalidArgument, "survivors: %d is no replica of the meta shard", q.Survivors[0].Replica)
	}
	if worker.NodeID(r.Node) == n.running.Load().node {
		return a.recoverMeta(ctx, q)
	}
	if md, _ := metadata.FromIncomingContext(ctx); len(md.Get(hopKey)) > 0 {
		return nil, status.Error(codes.Unavailable, "nodes disagree on where the meta shard is; try again")
	}
	ctx = metadata.AppendToOutgoingContext(ctx, hopKey, "1")
	return placementv1.NewPlacementServiceClient(n.peers.get(n.addressOf(nodeOf(m, r.Node)))).RecoverShards(ctx, q)
}

// mayRecover rejects unless most replicas of each shard stay silent, and none that
// answers knows more than the one that is to go on. It returns the map that it went by.
func (a admin) mayRecover(ctx context.Context, survivors []*placementv1.Survivor) (*placementv1.Map, error) {
	st, err := a.ClusterStatus(ctx, nil)
	if err != nil {
		return nil, err
	}
	said := make(map[uint64]map[uint32]*placementv1.ReplicaStatus, len(st.Nodes))
	for _, node := range st.Nodes {
		said[node.Node] = make(map[uint32]*placementv1.ReplicaStatus, len(node.Replicas))
		for _, x := range node.Replicas {
			said[node.Node][x.Shard] = x
		}
	}
	for _, v := range survivors {
		s := placement.ShardByID(st.Map, v.GetShard())
		if placement.ReplicaByID(s, v.GetReplica()) == nil {
			return nil, status.Errorf(codes.InvalidArgument, "survivors: %d is no replica of shard %d", v.GetReplica(), v.GetShard())
		}
		answers := make([]*placementv1.ReplicaStatus, len(s.Replicas))
		for i, r := range s.Replicas {
			if x := said[r.Node][s.Id]; x.GetReplica() == r.Id {
				answers[i] = x
			}
		}
		if err := recoverable(st.Map, s, v.Replica, answers); err != nil {
			return nil, err
		}
	}
	return st.Map, nil
}

// leaderlessFor is how long a shard must have had no leader, by all replicas that
// answer: time for several elections.
const leaderlessFor = 5 * time.Second

// recoverable judges the answers of a shard's replicas, in the map's order; nil: silence.
func recoverable(m *placementv1.Map, s *placementv1.Shard, chosen uint64, answers []*placementv1.ReplicaStatus) error {
	reject := func(format string, args ...any) error {
		return status.Errorf(codes.FailedPrecondition, "shard %d: "+format, append([]any{s.Id}, args...)...)
	}
	var best, own *placementv1.ReplicaStatus
	var there []string // nodes of voters that answer
	voters, leaderless := 0, uint64(math.MaxUint64)
	for i, r := range s.Replicas {
		if !r.Learner {
			voters++
		}
		x := answers[i]
		if x == nil {
			continue
		}
		// While members change, a replica knows better than the map whether it votes.
		if x.Role != "LEARNER" {
			there = append(there, nodeOf(m, r.Node).GetName())
		}
		if leaderless = min(leaderless, x.LeaderlessMs); x.Replica == chosen {
			own = x
		}
		if best == nil || cmp.Or(cmp.Compare(x.LastTerm, best.LastTerm), cmp.Compare(x.LastIndex, best.LastIndex)) > 0 {
			best = x
		}
	}
	switch {
	case len(there) > voters/2:
		return reject("%d of %d replicas answer (%s): that is a majority, which needs no force", len(there), voters, strings.Join(there, ", "))
	case own == nil:
		return reject("replica %d does not answer", chosen)
	case own.LastIndex == 0:
		return reject("replica %d has nothing yet: it waited for its first snapshot", chosen)
	case leaderless < uint64(leaderlessFor.Milliseconds()):
		return reject("it had a leader less than %v ago: try again in a moment", leaderlessFor)
	case own.LastTerm != best.LastTerm || own.LastIndex != best.LastIndex:
		return reject("replica %d knows more than replica %d: it ends at index %d of term %d, the other at %d of %d",
			best.Replica, chosen, best.LastIndex, best.LastTerm, own.LastIndex, own.LastTerm)
	}
	return nil
}

// recoverMeta makes this node's replica of the meta shard go on alone.
func (a admin) recoverMeta(ctx context.Context, q *placementv1.RecoverShardsRequest) (*placementv1.RecoverShardsResponse, error) {
	n, replica := a.n, q.Survivors[0].Replica
	n.boot.Lock()
	defer n.boot.Unlock()
	m, err := a.mayRecover(ctx, q.Survivors)
	if err != nil {
		return nil, err
	}
	var old logstore.ReplicaState
	ok := false
	n.loops()[n.loopOf(0)].call(func(w *worker.Worker) { old, ok = w.Survivor(0, replica, false) })
	if !ok {
		return nil, status.Errorf(codes.FailedPrecondition, "replica %d of the meta shard leads, or has no state", replica)
	}
	_, meta, err := n.replay(old)
	if err != nil {
		return nil, status.Errorf(codes.Internal, "the state of the meta shard can't be read: %v", err)
	}
	// Every map that a node has was committed, and may be newer than what is known here.
	newest := n.askForMap(m)
	if meta.Map().Generation > newest.Generation {
		newest = meta.Map()
	}
	next, err := placement.RecoverMeta(newest, replica)
	if err != nil {
		return nil, status.Errorf(codes.FailedPrecondition, "the meta shard can't be recovered: %v", err)
	}
	n.log.Warn("the meta shard lost its majority; its replica here goes on alone", "audit", true, "by", q.Actor, "reason", q.Reason,
		"replica", replica, "map_generation", newest.Generation, "next_generation", next.Generation)
	n.setMap(next)
	for !n.leaders.get(0).Ready {
		select {
		case <-ctx.Done():
			return nil, status.Error(codes.Unavailable, "the meta shard goes on with this node's replica, but does not lead yet; see mortise cluster status")
		case <-time.After(20 * time.Millisecond):
		}
	}
	return &placementv1.RecoverShardsResponse{MapGeneration: next.Generation}, nil
}

// askForMap returns the newest map that any node has, m included.
func (n *Node) askForMap(m *placementv1.Map) *placementv1.Map {
	patience := mapPatience
	if slices.ContainsFunc(m.Nodes, func(o *placementv1.Node) bool { return o.Region != n.cfg.Region }) {
		patience = farMapPatience
	}
	ctx, cancel := context.WithTimeout(n.ctx, patience)
	defer cancel()
	addresses := map[string]bool{}
	for _, p := range m.Nodes {
		addresses[p.Address] = true
	}
	for _, g := range n.gossip.Members() {
		addresses[g.Address] = addresses[g.Address] || g.ClusterID == m.ClusterId
	}
	delete(addresses, n.address)
	answers := make(chan *placementv1.Map, len(addresses))
	for at, ours := range addresses {
		if !ours {
			answers <- nil
			continue
		}
		go func() {
			r, _ := placementv1.NewPlacementServiceClient(n.peers.get(at)).GetMap(ctx, &placementv1.GetMapRequest{})
			answers <- r.GetMap()
		}()
	}
	for range addresses {
		if o := <-answers; o.GetClusterId() == m.ClusterId && o.Generation > m.Generation && placement.Validate(o) == nil {
			m = o
		}
	}
	return m
}

// mapPatience bounds how long a node that starts waits for others to tell it of a newer
// map. Those that are down reject at once; of those behind a dead network nobody hears.
// A connection to another region takes three round trips before it carries the question,
// and only there may it be known that names of this region are served elsewhere now.
const (
	mapPatience    = 500 * time.Millisecond
	farMapPatience = 3 * time.Second
)

// catchUpMap keeps the cluster's newest map before any replica runs. While this node was
// away, its shards may have gone on without the replicas that it has; with an old map,
// two such nodes that come back together would be a majority of what is no group any
// more.
func (n *Node) catchUpMap() error {
	m, err := n.loadMap()
	if err != nil {
		return err
	}
	if newest := n.askForMap(m); newest != m {
		n.log.Info("the cluster has a newer map than this node kept", "kept", m.Generation, "newest", newest.Generation)
		if err := n.saveMap(newest); err != nil {
			return err
		}
		return n.checkStoredAddress() // the newer map may list this node elsewhere
	}
	return nil
}
