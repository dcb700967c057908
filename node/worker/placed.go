package worker

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// leftover is what remains of a destroyed replica until that is durable.
type leftover struct {
	shard   shard.ID
	replica uint64
	files   []string
}

// place makes this worker host what a newer map says.
func (w *Worker) place(p *Placement) {
	if p == nil || p.Generation <= w.placed {
		return
	}
	w.placed = p.Generation
	listed := make(map[shard.ID][]Peer, len(p.Shards))
	for _, s := range p.Shards {
		listed[s.Shard] = s.Replicas
	}
	for _, r := range slices.Clone(w.replicas) {
		peers := listed[r.shard]
		if !slices.ContainsFunc(peers, func(p Peer) bool { return p.Replica == r.id }) {
			w.destroy(r)
			if i := slices.IndexFunc(p.Shards, func(s PlacedShard) bool { return s.Shard == r.shard }); i >= 0 && p.Shards[i].Founder != nil {
				w.found(&p.Shards[i]) // next to it, so that the log store does both or nothing
			}
			continue
		}
		r.peers = slices.Clone(peers)
	}
	for i := range p.Shards {
		s := &p.Shards[i]
		j := slices.IndexFunc(s.Replicas, func(p Peer) bool { return p.Node == w.cfg.Node })
		if j < 0 || w.byShard[s.Shard] != nil {
			continue
		}
		if f := s.Founder; f != nil && f.Replica == s.Replicas[j].Replica {
			w.found(s)
			continue
		}
		if !s.Replicas[j].Learner {
			// Whoever votes was here before: its votes are lost, and it must not come
			// back without them.
			l := Log{Level: levelError, Shard: s.Shard, Message: "the map lists a voter on this node that is not here; it is not made anew",
				Args: []any{"replica", s.Replicas[j].Replica}}
			w.logs = append(w.logs, l)
			continue
		}
		w.create(s, s.Replicas[j].Replica)
	}
	for i := range p.Shards {
		s := &p.Shards[i]
		if r := w.byShard[s.Shard]; r != nil && (s.Assign != nil || r.assign != nil) {
			r.assign = s.Assign
			w.mark(r)
		}
	}
}

// create begins a replica that has nothing and waits for a snapshot. Its first
// record goes to the log store before anything that it answers, and replaces what
// a bootstrap that was given up may have left there.
func (w *Worker) create(s *PlacedShard, id uint64) {
	state := logstore.ReplicaState{Shard: s.Shard, Replica: id, Base: logstore.Base{ConfState: new(raftpb.ConfState)}}
	if r := w.add(&Replica{Shard: s.Shard, Replica: id, Peers: s.Replicas, State: state}); r != nil {
		w.log(levelInfo, r, "replica created; it waits for a snapshot", "replica", r.id)
	}
}

// found begins a group: its first member has the first state, or that of a survivor, and
// leads, since it is alone.
func (w *Worker) found(s *PlacedShard) {
	c := *s.Founder
	c.Peers = s.Replicas
	if r := w.add(&c); r != nil {
		r.indexSessions()
		r.plannedTerm = r.term + 1
		_ = r.rn.Campaign()
		w.mark(r)
		w.log(levelInfo, r, "shard founded", "replica", r.id)
	}
}

// add hosts a replica from now on. What it begins with goes to the log store first.
func (w *Worker) add(c *Replica) *replica {
	err := c.validate(w.cfg.Node)
	var r *replica
	if err == nil {
		r, err = newReplica(w, c)
	}
	if err != nil {
		w.fatal(fmt.Errorf("worker: shard %d replica %d: %w", c.Shard, c.Replica, err))
		return nil
	}
	w.byShard[r.shard] = r
	i, _ := slices.BinarySearchFunc(w.replicas, r.shard, func(r *replica, id shard.ID) int { return cmp.Compare(r.shard, id) })
	w.replicas = slices.Insert(w.replicas, i, r)
	r.submit(logstore.Append{Shard: r.shard, Replica: r.id, Base: new(c.State.Base), HardState: new(c.State.HardState), ResetLog: true, NeedSync: true})
	return r
}

// destroy ends a replica for good. Whoever waits for it is told so, and its
// files go once the log store has forgotten it.
func (w *Worker) destroy(r *replica) {
	r.lead = raft.None
	if r.leading {
		r.endOffice()
	}
	if r.move.phase != moveNone {
		r.finishTransfer(0, ErrTransferFailed)
	}
	r.unindexSessions()
	w.timers.set(r, 0)
	is := func(o *replica) bool { return o == r }
	w.dirty, w.scanning = slices.DeleteFunc(w.dirty, is), slices.DeleteFunc(w.scanning, is)
	w.replicas = slices.DeleteFunc(w.replicas, is)
	delete(w.byShard, r.shard)

	l := leftover{shard: r.shard, replica: r.id}
	for _, o := range r.snap.old {
		l.files = append(l.files, o.name)
	}
	if f := r.log.base.Snapshot; f != "" {
		l.files = append(l.files, f)
	}
	w.leftovers = append(w.leftovers, l)
	if r.snap.writing != "" {
		w.orphans = append(w.orphans, r.snap.writing)
	}
	w.out.Appends = append(w.out.Appends, logstore.Append{Shard: r.shard, Replica: r.id, Destroy: true, NeedSync: true})
	w.out.Leaders = append(w.out.Leaders, LeaderChange{Shard: r.shard, Gone: true})
	w.log(levelInfo, r, "replica destroyed", "replica", r.id)
}

func (w *Worker) removeLeftovers(a *logstore.Append) {
	w.leftovers = slices.DeleteFunc(w.leftovers, func(l leftover) bool {
		if l.shard != a.Shard || l.replica != a.Replica {
			return false
		}
		w.out.RemoveFiles = append(w.out.RemoveFiles, l.files...)
		return true
	})
}
