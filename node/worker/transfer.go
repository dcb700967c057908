package worker

import (
	"slices"

	"go.etcd.io/raft/v3"
)

const transferInProgress = "a leadership transfer is in progress"

// transfer runs a replica's planned leadership transfers. The leader logs lease checkpoints, stops
// proposing, waits for the target to catch up, and starts raft's transfer. Commands that arrive
// meanwhile stay queued. A transfer outlives the term, because it ends only when the new leader is known.
type transfer struct {
	*shardEnv
	from transferor // nil unless a transfer is active and has not deposed the leader yet

	phase    transferPhase
	id       uint64 // of the Call; 0 for a handover
	target   uint64 // replica ID
	deadline Time   // of the current phase; 0 when idle
	// parked is the former leader's command queue. Its rejection waits for the election, so that it can carry
	// a leader hint.
	parked []queued
}

// transferor is the leader whose term a transfer ends.
type transferor interface {
	// caughtUp reports whether all proposals have applied and have reached the target.
	caughtUp(target uint64) bool
	// transferring reports whether raft's transfer is in progress.
	transferring() bool
}

type transferPhase uint8

const (
	transferIdle        transferPhase = iota
	transferCatchUp                   // waiting for all proposals to apply and reach the target
	transferStarted                   // raft's transfer is in progress
	transferSteppedDown               // waiting to learn the new leader
)

// requestTransfer starts a transfer, or responds immediately if it is unnecessary or impossible.
func (w *Worker) requestTransfer(r *replica, q *Call) {
	done := CallResult{ID: q.ID, Leader: r.group.LeaderNode()}
	switch i := slices.IndexFunc(r.group.Peers, func(p Peer) bool { return p.Node == q.TransferTo }); {
	case done.Leader == q.TransferTo && q.TransferTo != 0:
	case !r.readyLeader():
		done.Err = ErrNotLeader
	case r.leader.transferBusy():
		done.Err = ErrTransferBusy
	case i < 0:
		done.Err = ErrTransferTarget
	case r.leader.unfitTarget(q.TransferTo):
		done.Err = ErrTransferImpaired
	case r.leader.fetch.active():
		r.postponed = append(r.postponed, *q)
		return
	default:
		done.Err = r.leader.startTransfer(q.ID, r.group.Peers[i].Replica)
		if done.Err == nil {
			return
		}
	}
	w.out.complete(done)
}

// resumeTransfers handles the postponed requests once the fetch, or the term, has ended.
func (r *replica) resumeTransfers() {
	if len(r.postponed) == 0 || r.leader != nil && r.leader.fetch.active() {
		return
	}
	for i := range r.postponed {
		r.w.requestTransfer(r, &r.postponed[i])
	}
	r.postponed = nil
}

func (t *transfer) active() bool { return t.phase != transferIdle }

// transferBusy reports whether the leader cannot start a transfer now.
func (l *leader) transferBusy() bool { return l.leaving() || l.raft.ConfChangePending() }

// startTransfer begins a transfer from a ready leader to the target replica.
func (l *leader) startTransfer(id, target uint64) error {
	if !l.raft.CanTransferTo(target) {
		return ErrTransferTarget
	}
	if l.servesLocks() && !l.leases.prepareTransfer() {
		return ErrOverloaded
	}
	l.transfer.start(l, id, target)
	return nil
}

func (l *leader) caughtUp(target uint64) bool {
	if len(l.proposer.inflight) > 0 || l.sm.Applied() < l.raft.LastIndex {
		return false
	}
	match, replicating := l.raft.Progress(target)
	return replicating && match == l.raft.LastIndex
}

func (l *leader) transferring() bool { return l.raft.Transferring() }

func (t *transfer) start(from transferor, id, target uint64) {
	t.from, t.phase, t.id, t.target, t.deadline = from, transferCatchUp, id, target, t.now+t.group.ElectionTimeout()
	t.Wake()
}

// advance starts raft's transfer once the target has caught up, and handles timeouts.
func (t *transfer) advance() {
	now, tick := t.now, t.cfg.Tick
	switch timedOut := now >= t.deadline; {
	case t.phase == transferCatchUp && timedOut:
		t.abort(ErrTransferTarget)
	case t.phase == transferCatchUp && t.from.caughtUp(t.target):
		// Raft aborts a transfer after one election timeout, which it counts in ticks.
		t.phase, t.deadline = transferStarted, now+t.group.ElectionTimeout()+2*tick
		t.group.Raft.TransferLeader(t.target)
	case t.phase == transferStarted && timedOut && t.from.transferring():
		t.deadline = now + tick
	case t.phase == transferStarted && timedOut:
		t.abort(ErrTransferFailed)
	case t.phase == transferSteppedDown && timedOut:
		t.finish(0, ErrTransferFailed)
	}
}

// abort ends a transfer while this replica is still the leader.
func (t *transfer) abort(err error) {
	t.finish(t.cfg.Node, err)
}

// finish reports the result and rejects the parked commands. It does nothing if no transfer is active.
func (t *transfer) finish(leader NodeID, err error) {
	if t.id != 0 {
		t.out.complete(CallResult{ID: t.id, Leader: leader, Err: err})
	}
	t.rejectQueued(t.parked)
	t.from, t.phase, t.id, t.deadline, t.parked = nil, transferIdle, 0, 0, nil
}

// steppedDown takes the former leader's command queue. It parks the queue during a transfer and rejects it otherwise.
func (t *transfer) steppedDown(queue []queued) {
	if !t.active() {
		t.rejectQueued(queue)
		return
	}
	t.from, t.phase, t.deadline, t.parked = nil, transferSteppedDown, t.now+3*t.group.ElectionTimeout(), queue
	t.observeLeader()
}

// observeLeader finishes the transfer if this replica has stepped down and knows the new leader.
func (t *transfer) observeLeader() {
	switch g := t.group; {
	case t.phase != transferSteppedDown || g.Lead == raft.None:
	case g.Lead == t.target:
		t.finish(g.LeaderNode(), nil)
	default:
		t.finish(g.LeaderNode(), ErrOtherLeader)
	}
}
