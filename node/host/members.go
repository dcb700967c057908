package host

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func peersOf(s *placementv1.Shard) []worker.Peer {
	peers := make([]worker.Peer, len(s.Replicas))
	for i, p := range s.Replicas {
		peers[i] = worker.Peer{Replica: p.Id, Node: worker.NodeID(p.Node), Learner: p.Learner}
	}
	return peers
}

// place makes the workers host what a map says. The map is on disk: what begins
// or ends because of it is begun or ended again after a crash. An error means that
// nothing was done.
func (n *Node) place(m *placementv1.Map) error {
	made, err := n.survivors(m)
	if err != nil {
		return err
	}
	loops := n.loops()
	byLoop := make([]*worker.Placement, len(loops))
	for i := range byLoop {
		byLoop[i] = &worker.Placement{Generation: m.Generation}
	}
	self := n.running.Load().node
	for _, s := range m.Shards {
		peers := slices.DeleteFunc(peersOf(s), func(p worker.Peer) bool {
			if p.Node != self || !n.store.Destroyed(shard.ID(s.Id), p.Replica) {
				return false
			}
			n.log.Error("the map lists a replica that was destroyed here; it does not come back", "shard", s.Id, "replica", p.Replica)
			return true
		})
		founder, err := n.founder(m, s)
		if err != nil {
			return err
		}
		if f := made[s.Id]; f != nil {
			founder = f
		}
		p := byLoop[n.loopOf(shard.ID(s.Id))]
		p.Shards = append(p.Shards, worker.PlacedShard{Shard: shard.ID(s.Id), Replicas: peers, Founder: founder, Assign: assignment(s)})
	}
	for i, l := range loops {
		l.post(func(in *worker.Input) { in.Placement = byLoop[i] })
	}
	return nil
}

// assignment is the command by which a shard owns what the map says; nil: it does.
func assignment(s *placementv1.Shard) *shard.Migration {
	a := s.Assignment
	if a == nil {
		return nil
	}
	return &shard.Migration{ID: a.Id, Below: a.Id, Peer: shard.ID(a.Peer), Owns: placement.Selectors(s), Floor: uint64(time.Now().Unix()) << 20}
}

// destroyUnlisted ends the replicas that the node has and the map does not list:
// it ended before that was done. What an init that was given up left behind never
// ran and promised nothing; it stays until a replica of that shard takes its place,
// since a tombstone would be one for ids that this cluster has yet to give out.
func (n *Node) destroyUnlisted(m *placementv1.Map, node uint64, states []logstore.ReplicaState) {
	var steps []logstore.Append
	for _, st := range states {
		if neverRan(&st) {
			continue
		}
		if !slices.ContainsFunc(m.Shards, func(s *placementv1.Shard) bool {
			return s.Id == uint32(st.Shard) && slices.ContainsFunc(s.Replicas, func(r *placementv1.Replica) bool { return r.Id == st.Replica && r.Node == node })
		}) {
			steps = append(steps, logstore.Append{Shard: st.Shard, Replica: st.Replica, Destroy: true, NeedSync: true})
			n.log.Info("replica destroyed", "shard", uint32(st.Shard), "replica", st.Replica)
		}
	}
	n.firsts.submit(len(steps))
	n.store.Submit(steps)
}

// setMembers asks the shard's worker.
func (n *Node) setMembers(ctx context.Context, q *nodev1.SetMembersRequest) (*nodev1.SetMembersResponse, error) {
	if err := n.sameCluster(q.ClusterId); err != nil {
		return nil, err
	}
	id, wait := n.waiting.begin()
	ask := worker.SetMembers{ID: id, Shard: shard.ID(q.Shard), Configuration: q.Configuration}
	for _, m := range q.Members {
		ask.Members = append(ask.Members, worker.Peer{Replica: m.GetId(), Node: worker.NodeID(m.GetNode()), Learner: m.GetLearner()})
	}
	n.loops()[n.loopOf(ask.Shard)].post(func(in *worker.Input) { in.SetMembers = append(in.SetMembers, ask) })
	v, err := wait(ctx)
	if err != nil {
		return nil, status.FromContextError(err).Err()
	}
	a := v.(worker.MembersSet)
	switch {
	case errors.Is(a.Err, worker.ErrNotLeader):
		return nil, notLeading(&nodev1.LeaderHint{Shard: q.Shard, Term: a.Term, Node: uint64(a.Leader)})
	case a.Err != nil:
		return nil, status.Error(codes.Unavailable, a.Err.Error())
	}
	r := &nodev1.SetMembersResponse{Joint: a.Joint, Converged: a.Settled, LeaderNode: uint64(a.Leader), Term: a.Term, RejectReason: a.Rejected, Configuration: a.Configuration}
	for _, m := range a.Members {
		r.Members = append(r.Members, &nodev1.MemberStatus{Replica: m.Replica, Node: uint64(m.Node), Voter: m.Voter, Learner: m.Learner,
			Replicating: m.Replicating, Active: m.Active, Match: m.Match, LagEntries: m.Lag, NeedsSnapshot: m.NeedsSnapshot})
	}
	return r, nil
}

// sameCluster rejects callers of another cluster, and everybody before there is one.
func (n *Node) sameCluster(id string) error {
	if id != n.clusterID() || id == "" {
		return status.Errorf(codes.PermissionDenied, "this node belongs to cluster %q, not %q", n.clusterID(), id)
	}
	return nil
}

// notLeading rejects a call that only a shard's leader serves, and says who that
// is.
func notLeading(hint *nodev1.LeaderHint) error {
	st := status.Newf(codes.FailedPrecondition, "this node does not lead shard %d; node %d does", hint.Shard, hint.Node)
	if hint.Node == 0 {
		st = status.Newf(codes.FailedPrecondition, "this node does not lead shard %d, and knows nobody who does", hint.Shard)
	}
	if with, err := st.WithDetails(hint); err == nil {
		st = with
	}
	return st.Err()
}

// leaderNamed is the node that such a rejection names; 0: none.
func leaderNamed(err error) uint64 {
	for _, d := range status.Convert(err).Details() {
		if hint, ok := d.(*nodev1.LeaderHint); ok {
			return hint.Node
		}
	}
	return 0
}
