package worker

import (
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/raftgroup"
)

// changeMembers proposes the next conf change towards the requested members and returns the current ones.
func (l *leader) changeMembers(q *nodev1.SetMembersRequest) *nodev1.SetMembersResponse {
	g := l.group
	resp := &nodev1.SetMembersResponse{
		LeaderNode: uint64(l.cfg.Node), Joint: g.Joint(), Configuration: raftgroup.Fingerprint(g.Log.Conf),
	}
	for _, m := range l.raft.Members() {
		resp.Members = append(resp.Members, &nodev1.MemberStatus{
			Replica: m.Replica, Node: uint64(m.Node), Voter: m.Voter,
			Replicating: m.Replicating, Active: m.Active, Match: m.Match, LagEntries: m.Lag,
		})
	}
	if l.raft.ConfChangePending() {
		return resp
	}
	var members []Peer
	for _, r := range q.Members {
		members = append(members, Peer{Replica: r.GetId(), Node: NodeID(r.GetNode()), Learner: r.GetLearner()})
	}
	switch cc := raftgroup.NextConfChange(g.Log.Conf, members); {
	case len(cc.Changes) == 0:
		resp.Converged = true
	case q.Configuration != resp.Configuration: // stale request
	case l.leaving(), l.fetch.active(): // the change may remove the source of the fetch
		resp.RejectReason = transferInProgress
	default:
		resp.RejectReason = l.raft.CheckMembers(members)
		if resp.RejectReason == "" && !l.raft.ProposeConfChange(cc) {
			resp.RejectReason = "the leader is stepping down"
		}
	}
	return resp
}
