package worker

import "github.com/mortise-lock/mortise/node/raftgroup"

// setMembers queues a SetMembers for a ReadIndex round, because a deposed leader would report stale members.
func (w *Worker) setMembers(q SetMembers) {
	if r := w.byShard[q.Shard]; r != nil {
		r.admitRead(readItem{members: &q})
	} else {
		w.out.MembersSet = append(w.out.MembersSet, MembersSet{ID: q.ID, Err: ErrNotLeader})
	}
}

// changeMembers proposes the next conf change towards the requested members and responds with the current ones.
func (l *leader) changeMembers(q *SetMembers) {
	g := l.r.group
	resp := MembersSet{ID: q.ID, Leader: l.w.cfg.Node, Term: g.Term, Members: l.raft.Members(), Joint: g.Joint(),
		Configuration: raftgroup.Fingerprint(g.Log.Conf)}
	if !l.raft.ConfChangePending() {
		switch cc := raftgroup.NextConfChange(g.Log.Conf, q.Members); {
		case len(cc.Changes) == 0:
			resp.Settled = true
		case q.Configuration != resp.Configuration: // stale request
		case l.leaving():
			resp.Rejected = transferInProgress
		default:
			if resp.Rejected = l.raft.CheckMembers(q.Members); resp.Rejected == "" && !l.raft.ProposeConfChange(cc) {
				resp.Rejected = "the leader is stepping down"
			}
		}
	}
	l.w.out.MembersSet = append(l.w.out.MembersSet, resp)
}
