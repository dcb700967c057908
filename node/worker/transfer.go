package worker

import (
	"slices"

	"go.etcd.io/raft/v3"
)

const transferInProgress = "a leadership transfer is in progress"

// transfer runs a replica's planned leadership transfers. The leader stops proposing, logs a lease checkpoint
// as its last entry, waits for the target to catch up, and starts raft's transfer. Commands that arrive
// meanwhile stay queued. A transfer outlives the term, because it ends only when the new leader is known.
type transfer struct {
	w *Worker
	r *replica

	phase    transferPhase
	id       uint64 // of the Transfer request; 0 for a drain
	target   uint64 // replica ID
	deadline Time   // of the current phase; 0 when idle
	// parked is the former leader's command queue. Its rejection waits for the election, so that it can carry
	// a leader hint.
	parked []queued

	drainAttempts, drainTicks int
}

type transferPhase uint8

const (
	transferIdle        transferPhase = iota
	transferCatchUp                   // waiting for all proposals to apply and reach the target
	transferStarted                   // raft's transfer is in progress
	transferSteppedDown               // waiting to learn the new leader
)

// requestTransfer starts a transfer, or responds immediately if it is unnecessary or impossible.
func (w *Worker) requestTransfer(q *Transfer) {
	done := TransferDone{ID: q.ID, Err: ErrNotLeader}
	if r := w.byShard[q.Shard]; r != nil {
		done.Leader = r.group.LeaderNode()
		switch i := slices.IndexFunc(r.group.Peers, func(p Peer) bool { return p.Node == q.To }); {
		case done.Leader == q.To && q.To != 0:
			done.Err = nil
		case !r.readyLeader():
		case r.transfer.busy():
			done.Err = ErrTransferBusy
		case i < 0:
			done.Err = ErrTransferTarget
		default:
			if done.Err = r.transfer.start(q.ID, r.group.Peers[i].Replica); done.Err == nil {
				return
			}
		}
	}
	w.out.Transfers = append(w.out.Transfers, done)
}

func (t *transfer) active() bool { return t.phase != transferIdle }

// busy reports whether the leader cannot start a transfer now.
func (t *transfer) busy() bool { return t.r.leader.leaving() || t.r.leader.raft.ConfChangePending() }

// start begins a transfer from a ready leader to the target replica.
func (t *transfer) start(id, target uint64) error {
	l := t.r.leader
	if !l.raft.CanTransferTo(target) {
		return ErrTransferTarget
	}
	if l.servesLocks() && !l.leases.proposeCheckpoint() {
		return ErrOverloaded
	}
	t.phase, t.id, t.target, t.deadline = transferCatchUp, id, target, t.w.now+t.r.group.ElectionTimeout()
	t.r.Wake()
	return nil
}

// advance starts raft's transfer once the target has caught up, and handles timeouts.
func (t *transfer) advance() {
	l, now, tick := t.r.leader, t.w.now, Time(t.w.cfg.Tick)
	switch timedOut := now >= t.deadline; {
	case t.phase == transferCatchUp && timedOut:
		t.abort(ErrTransferTarget)
	case t.phase == transferCatchUp && len(l.proposer.inflight) == 0 && t.r.sm.Applied() >= l.raft.LastIndex:
		if match, replicating := l.raft.Progress(t.target); replicating && match == l.raft.LastIndex {
			// Raft aborts a transfer after one election timeout, which it counts in ticks.
			t.phase, t.deadline = transferStarted, now+t.r.group.ElectionTimeout()+2*tick
			t.r.group.Raft.TransferLeader(t.target)
		}
	case t.phase == transferStarted && timedOut && l.raft.Transferring():
		t.deadline = now + tick
	case t.phase == transferStarted && timedOut:
		t.abort(ErrTransferFailed)
	case t.phase == transferSteppedDown && timedOut:
		t.finish(0, ErrTransferFailed)
	}
}

// abort ends a transfer while this replica is still the leader. It forces an entry after the lease
// checkpoint, which invalidates the checkpoint for later leaders (W7) and unblocks renewals (W6).
func (t *transfer) abort(err error) {
	t.finish(t.w.cfg.Node, err)
	t.r.leader.proposer.needEntry = t.r.leader.leases.barrier != 0
}

// finish reports the result and rejects the parked commands. It does nothing if no transfer is active.
func (t *transfer) finish(leader NodeID, err error) {
	if t.id != 0 {
		t.w.out.Transfers = append(t.w.out.Transfers, TransferDone{ID: t.id, Leader: leader, Err: err})
	}
	t.r.rejectQueued(t.parked)
	t.phase, t.id, t.deadline, t.parked = transferIdle, 0, 0, nil
}

// steppedDown takes the former leader's command queue. It parks the queue during a transfer and rejects it otherwise.
func (t *transfer) steppedDown(queue []queued) {
	if !t.active() {
		t.r.rejectQueued(queue)
		return
	}
	t.phase, t.deadline, t.parked = transferSteppedDown, t.w.now+3*t.r.group.ElectionTimeout(), queue
	t.observeLeader()
}

// observeLeader finishes the transfer if this replica has stepped down and knows the new leader.
func (t *transfer) observeLeader() {
	switch g := t.r.group; {
	case t.phase != transferSteppedDown || g.Lead == raft.None:
	case g.Lead == t.target:
		t.finish(g.LeaderNode(), nil)
	default:
		t.finish(g.LeaderNode(), ErrOtherLeader)
	}
}
