package worker

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

const (
	// timeEntryInterval is how often an idle leader logs its leader time while the state machine has a
	// timeout running. It bounds the elapsed time that a failover forgets.
	timeEntryInterval = Time(5 * time.Second)
	// maxTimerCommands bounds the commands for due state machine timers that are in flight at once.
	maxTimerCommands = 1024
	// maxEnqueueDelay is how long acquires that can only join a lock's queue wait to share an entry. This
	// delays no grant, because a release triggers an entry.
	maxEnqueueDelay = Time(5 * time.Millisecond)
	// maxDelayedCommands is the largest batch that is delayed. A larger one justifies its own entry.
	maxDelayedCommands = 64
	// minQueueingWait is the wait timeout from which an acquire counts as queueing rather than polling.
	minQueueingWait = int64(time.Second)
)

// proposer batches a leader's commands into entries and tracks them until they apply.
type proposer struct {
	owners
	queue    []queued // client commands
	internal []queued // expiry, timer and migration commands; proposed before client commands
	inflight []proposal
	// pendingCommands and pendingBytes are totals over both queues and the proposals in flight.
	pendingCommands, pendingBytes int
	pendingTimers                 int // unapplied commands from Machine.Due

	lastProposed Time
	needEntry    bool // propose an entry even if there are no commands
	delayedUntil Time // see delayEnqueues; 0 if the queue is not delayed
}

// op identifies a command and the recipient of its result.
type op struct {
	stream    StreamID // 0 unless the command came from a gateway
	id        uint64   // of the request or MigrationStep
	mapID     uint64   // of the MapProposal
	kind      shard.Kind
	reg       shard.Registration
	acq       shard.AcquireID
	name      string
	migration *shard.Migration
}

// queued is a command that has not been proposed yet.
type queued struct {
	op   op
	cmd  shard.Command
	data []byte // replaces cmd on the meta shard
	at   Time   // admission time
}

// proposal is an entry of this leader that has not applied yet.
type proposal struct {
	index uint64
	term  uint64
	at    Time
	ops   []op
	bytes int
}

// commandSize estimates the encoded size of a command, in bytes.
func commandSize(c *shard.Command) int {
	n := 96 + len(c.Name) + len(c.Client) + len(c.Actor) + len(c.Comment) + 24*len(c.LeaseCheckpoint) + 16*len(c.Links)
	n += len(c.Value)
	if h := c.Migration; h != nil {
		n += len(h.Data) + 26*len(h.Leases) + len(h.Selector.Prefix)
		for _, x := range h.Selector.Excluded {
			n += len(x) + 1
		}
	}
	return n
}

func (p *proposer) account(commands, bytes int) {
	p.pendingCommands += commands
	p.pendingBytes += bytes
}

// admit queues or rejects a client command. admissionDelay is the time that it spent in the admission queue.
func (p *proposer) admit(stream StreamID, id uint64, c *shard.Command, admissionDelay Time) {
	r, limits := p.r, &p.w.cfg.Limits
	commands, bytes := limits.PendingCommands, limits.PendingBytes
	late := admissionDelay+p.queueDelay() > maxQueueDelay
	// Rejecting a resent wait would cost it its queue position, in this shard or in the one that its lock is migrating
	// to.
	sheddable := c.Kind == shard.KindAcquire && (late || p.pendingCommands >= commands || p.pendingBytes >= bytes) &&
		r.m.Owns(c.Name) && !r.m.HasAcquire(c.Registration, c.Acquire, c.Name)
	if !sheddable {
		// Other commands get 25% headroom, since most of them free resources.
		commands, bytes = commands+commands/4, bytes+bytes/4
	}
	switch {
	case !p.w.enabled(c.Kind):
		p.w.reject(stream, id, notEnabled(c.Kind), nil)
	case p.pendingCommands >= commands:
		r.rejectOverloaded(stream, id, "pending_commands", limits.PendingCommands)
	case p.pendingBytes >= bytes:
		r.rejectOverloaded(stream, id, "pending_bytes", limits.PendingBytes)
	case sheddable && p.l.ready:
		r.shed(stream, id)
	default:
		if c.Kind == shard.KindAcquire {
			p.l.stats.recordAdmitted(shard.HashName(c.Name))
			p.w.counters.Acquires++
		}
		p.account(1, commandSize(c))
		p.queue = append(p.queue, queued{
			op: op{stream: stream, id: id, kind: c.Kind, reg: c.Registration, acq: c.Acquire, name: c.Name}, cmd: *c,
			at: p.w.now,
		})
		r.Wake()
	}
}

// queueDelay returns the age of the oldest queued command. It is 0 if the queue is short or stopped for a
// leadership transfer: such a delay is not caused by load, and rejecting acquires would not reduce it.
func (p *proposer) queueDelay() Time {
	if len(p.queue) < p.w.cfg.Limits.StepRequests || p.r.transfer.active() {
		return 0
	}
	return p.w.now - p.queue[0].at
}

// enqueueInternal queues a command ahead of all client commands. stepID is the ID of its MigrationStep, or 0.
func (p *proposer) enqueueInternal(c shard.Command, stepID uint64) {
	p.account(1, commandSize(&c))
	p.internal = append(p.internal, queued{
		op: op{id: stepID, kind: c.Kind, reg: c.Registration, acq: c.Acquire, migration: c.Migration}, cmd: c,
	})
}

// enqueueTimers queues the commands for the state machine's due timers, unless an earlier batch is unapplied.
func (p *proposer) enqueueTimers() {
	if !p.l.ready || p.pendingTimers > 0 {
		return
	}
	if at, ok := p.r.m.NextDue(); ok && at <= p.l.leaderTime() {
		for _, c := range p.r.m.Due(p.l.leaderTime(), maxTimerCommands) {
			p.enqueueInternal(c, 0)
			p.pendingTimers++
		}
	}
}

// entryDue reports whether an entry is needed regardless of client commands.
func (p *proposer) entryDue() bool {
	return len(p.internal) > 0 || p.needEntry ||
		p.l.ready && p.w.now-p.lastProposed >= timeEntryInterval && p.r.m.HasClientTimers()
}

// nextDeadline returns the next time at which a proposal becomes due, or 0.
func (p *proposer) nextDeadline() Time {
	at := p.delayedUntil
	if p.r.m.HasClientTimers() {
		at = earliest(at, p.lastProposed+timeEntryInterval)
	}
	if due, ok := p.r.m.NextDue(); ok && p.pendingTimers == 0 {
		at = earliest(at, max(p.l.clock.nodeTime+Time(due-p.l.clock.base), 1))
	}
	return at
}

func (p *proposer) canPropose() bool {
	return !p.l.leaving() && len(p.inflight) < p.w.cfg.Limits.InflightEntries
}

// proposeBatches proposes a lock shard's queued commands, unless they can wait for a later entry.
func (p *proposer) proposeBatches() {
	p.delayedUntil = 0
	if !p.canPropose() {
		return
	}
	p.enqueueTimers()
	if p.entryDue() || len(p.queue) > 0 && !p.delayEnqueues() {
		p.flush()
	}
}

// delayEnqueues reports whether the queue has only acquires that must wait for their locks anyway, and may still wait
// for further commands. If so, it sets delayedUntil.
func (p *proposer) delayEnqueues() bool {
	until, inflight := p.queue[0].at+maxEnqueueDelay, p.pendingCommands-len(p.queue)
	if !p.l.ready || len(p.queue) > maxDelayedCommands || until <= p.w.now {
		return false
	}
	for i := range p.queue {
		c := &p.queue[i].cmd
		if c.Kind != shard.KindAcquire || c.Wait < minQueueingWait {
			return false
		}
		// The commands in flight could free the lock only if they outnumber its waiters.
		if waiters, held := p.r.m.Queue(c.Name); !held || inflight > waiters {
			return false
		}
	}
	p.delayedUntil = until
	return true
}

// hasPending reports whether an acquire with the command's registration, ID and name is admitted but not applied.
func (p *proposer) hasPending(c *shard.Command) bool {
	same := func(o op) bool {
		return o.kind == shard.KindAcquire && o.reg == c.Registration && o.acq == c.Acquire && o.name == c.Name
	}
	for i := range p.queue {
		if same(p.queue[i].op) {
			return true
		}
	}
	return slices.ContainsFunc(p.inflight, func(x proposal) bool { return slices.ContainsFunc(x.ops, same) })
}

// flush proposes as many queued commands as the limits allow in one MsgProp, usually as one entry. If raft
// drops the proposal, the commands stay queued.
func (p *proposer) flush() {
	w, limits := p.w, &p.w.cfg.Limits
	var entries []*raftpb.Entry
	batch := shard.Batch{Time: p.l.leaderTime(), WallMS: w.in.WallMS, Commands: w.commands}
	internal, queue, inflight := p.internal, p.queue, p.inflight
	// Raft copies proposed data, so the buffer can be reused (see TestProposalsAreCopied).
	w.scratch = w.scratch[:0]
	for len(entries) == 0 || len(internal)+len(queue) > 0 && len(inflight) < limits.InflightEntries {
		next := proposal{index: p.l.raft.LastIndex + uint64(len(entries)) + 1, term: p.r.group.Term, at: w.now,
			ops: make([]op, 0, min(len(internal)+len(queue), limits.BatchCommands))}
		batch.Commands = batch.Commands[:0]
		fill := func(qs []queued) []queued {
			for len(qs) > 0 && len(next.ops) < limits.BatchCommands &&
				(next.bytes+commandSize(&qs[0].cmd) <= limits.BatchBytes || len(next.ops) == 0) {
				next.bytes += commandSize(&qs[0].cmd)
				next.ops = append(next.ops, qs[0].op)
				batch.Commands = append(batch.Commands, qs[0].cmd)
				qs = qs[1:]
			}
			return qs
		}
		if internal = fill(internal); len(internal) == 0 {
			queue = fill(queue)
		}
		start := len(w.scratch)
		w.scratch = batch.AppendTo(w.scratch)
		clear(batch.Commands)
		w.commands = batch.Commands
		entries = append(entries, &raftpb.Entry{Data: slices.Clip(w.scratch[start:])})
		inflight = append(inflight, next)
	}
	if !p.l.raft.Propose(entries...) {
		return
	}
	w.counters.Proposals += uint64(len(entries))
	w.counters.Commands += uint64(len(p.internal) - len(internal) + len(p.queue) - len(queue))
	p.internal, p.queue, p.inflight = compact(p.internal, internal), compact(p.queue, queue), inflight
	p.lastProposed, p.needEntry = w.now, false
}

// compact moves the given suffix of buf to the front of buf and drops the rest. It releases a large buffer once it is
// empty.
func compact(buf, suffix []queued) []queued {
	n := copy(buf, suffix)
	clear(buf[n:])
	if n == 0 && cap(buf) > 4096 {
		return nil
	}
	return buf[:n]
}

// proposeEntry proposes an entry with one encoded command, and returns false if raft drops it. The caller
// accounts for the command, with the given size.
func (p *proposer) proposeEntry(o op, data []byte, size int) bool {
	if !p.l.raft.Propose(&raftpb.Entry{Data: data}) {
		return false
	}
	p.inflight = append(p.inflight, proposal{
		index: p.l.raft.LastIndex, term: p.r.group.Term, at: p.w.now, ops: []op{o}, bytes: size,
	})
	return true
}

// take removes and returns the proposal with the index and term of the applied entry e, or the zero proposal.
// It fails proposals that another leader has overwritten.
func (p *proposer) take(e *raftpb.Entry) proposal {
	for len(p.inflight) > 0 && p.inflight[0].index <= e.GetIndex() {
		first := p.inflight[0]
		p.inflight = slices.Delete(p.inflight, 0, 1)
		p.account(-len(first.ops), -first.bytes)
		if first.index == e.GetIndex() && first.term == e.GetTerm() {
			return first
		}
		p.r.failProposal(&first)
	}
	return proposal{}
}
