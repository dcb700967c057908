package worker

import (
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

const (
	// timeEntryInterval is how often an idle leader logs its leader time while the state machine has a
	// timeout or a checkpoint. It bounds the elapsed time that a failover forgets.
	timeEntryInterval = 5 * time.Second
	// waitAgeDivisor bounds the share of a long wait's age that a failover forgets. A standby can wait for months, so
	// the interval between its shard's entries grows with the age of the wait.
	waitAgeDivisor = 20
	// maxTimerCommands bounds the commands for due state machine timers that are in flight at once.
	maxTimerCommands = 1024
	// maxEnqueueDelay is how long acquires that can only join a lock's queue wait to share an entry. This
	// delays no grant, because a release triggers an entry.
	maxEnqueueDelay = 5 * time.Millisecond
	// maxDelayedCommands is the largest batch that is delayed. A larger one justifies its own entry.
	maxDelayedCommands = 64
	// minQueueingWait is the wait timeout from which an acquire counts as queueing rather than as a try-lock.
	minQueueingWait = int64(time.Second)
	// endedRecordBytes is the size that a command counts for each record that it visits to end a registration. That
	// bounds the time to apply an entry, and an account's share of it.
	endedRecordBytes = 32
)

// queueing reports whether an acquire is prepared to wait for its turn. A poll is, however short its call.
func queueing(c *shard.Command) bool { return c.Poll || c.Wait >= minQueueingWait }

// proposer batches a leader's commands into entries and tracks them until they apply.
type proposer struct {
	*termEnv
	queue    []queued // client commands
	internal []queued // expiry, timer and migration commands; proposed before client commands
	inflight []proposal
	budget   queueBudget // for the unapplied client commands
	// pendingCommands is the total over both queues and the proposals in flight.
	pendingCommands int
	pendingTimers   int // unapplied commands from Machine.Due

	raised       shard.Token // of the last KindRaiseToken proposed in this term
	lastProposed Time
	lastWait     Time // no wait in the shard is younger
	delayedUntil Time // see delayEnqueues; 0 if the queue is not delayed
}

// op identifies a command and the recipient of its result.
type op struct {
	stream    StreamID // 0 unless the command came from a gateway
	id        uint64   // of the request
	call      uint64   // the ID of the Call, if the command came from one
	kind      shard.Kind
	claim     bool // the acquire claims a reservation
	reg       shard.Registration
	session   shard.SessionID // if the command names it instead of reg
	acq       shard.AcquireID
	name      string
	migration *shard.Migration
	minHold   time.Duration
	owner     shard.Owner
	charge    charge
	stored    *placementv1.Map // on the meta shard: replica.stored at the admission
}

// queued is a command that has not been proposed yet.
type queued struct {
	op   op
	cmd  shard.Command
	data []byte // replaces cmd on the meta shard
	at   Time   // admission time
	size int    // see proposer.sizeOf
}

// proposal is an entry of this leader that has not applied yet.
type proposal struct {
	index uint64
	term  uint64
	at    Time
	ops   []op
}

// commandSize estimates the encoded size of a command, in bytes.
func commandSize(c *shard.Command) int {
	n := 96 + len(c.Name) + len(c.Client) + len(c.Actor) + len(c.Comment) + len(c.Options)
	if h := c.Migration; h != nil {
		n += len(h.Data) + 26*len(h.Leases) + len(h.Selector.Prefix)
		for _, x := range h.Selector.Excluded {
			n += len(x) + 1
		}
	}
	return n
}

// sizeOf returns the bytes that a command counts against the limits of the queue and of an entry.
func (p *proposer) sizeOf(c *shard.Command) int {
	if c.Kind != shard.KindClose && c.Kind != shard.KindExpire {
		return commandSize(c)
	}
	reg := c.Registration
	if v, ok := p.m.Lookup(c.Session); ok && reg == 0 {
		reg = v.Registration
	}
	return commandSize(c) + endedRecordBytes*p.m.RecordsToEnd(reg)
}

// minCharge is the least charge of a command, which makes the budget enforce Limits.PendingCommands.
func (p *proposer) minCharge() int {
	return max(p.cfg.Limits.PendingBytes/p.cfg.Limits.PendingCommands, 1)
}

// pendingOf returns an upper bound on an account's unapplied commands in one pool of the budget.
func (p *proposer) pendingOf(account string, lease bool) int {
	return int(p.budget.pool(lease).UsedBy(account)) / p.minCharge()
}

// sheddable reports whether an acquire is new. Rejecting a resent wait would cost it its queue position, in this shard
// or in the one that its lock is migrating to.
func (p *proposer) sheddable(c *shard.Command) bool {
	return p.m.Owns(c.Name) && !p.m.HasAcquire(c.Registration, c.Acquire, c.Name)
}

// admit queues a client command, or rejects it and returns false.
func (p *proposer) admit(stream StreamID, req *nodev1.Request, c *shard.Command) bool {
	o := op{stream: stream, id: req.Id, kind: c.Kind, reg: c.Registration, session: c.Session, acq: c.Acquire,
		name: c.Name, minHold: time.Duration(c.Options.PlainMinHold()), owner: c.Owner, claim: c.Options.IsClaim()}
	size, acquire := p.sizeOf(c), c.Kind == shard.KindAcquire
	bytes := max(size, p.minCharge())
	switch {
	case !p.enabled(c):
		p.reject(stream, req.Id, notEnabled(), nil)
	case o.charge.take(p.budget.pool(!acquire), req.Account, bytes),
		acquire && !p.sheddable(c) && o.charge.take(&p.budget.lease, req.Account, bytes):
		p.enqueue(queued{op: o, cmd: *c, at: p.now, size: size})
		return true
	default:
		p.rejectOverloaded(stream, req.Id, p.shard, "pending_commands", p.cfg.Limits.PendingCommands)
	}
	return false
}

func (p *proposer) enqueue(q queued) {
	p.pendingCommands++
	p.queue = append(p.queue, q)
	p.Wake()
}

// enqueueInternal queues a command ahead of all client commands, and returns its size. call is the ID of its Call,
// or 0.
func (p *proposer) enqueueInternal(c shard.Command, call uint64) (size int) {
	size = p.sizeOf(&c)
	p.pendingCommands++
	p.internal = append(p.internal, queued{
		op: op{call: call, kind: c.Kind, reg: c.Registration, acq: c.Acquire, migration: c.Migration}, cmd: c,
		size: size,
	})
	return size
}

func (p *proposer) hasInternal() bool { return len(p.internal) > 0 }

// internalBytes returns the size of the internal commands that have not been proposed.
func (p *proposer) internalBytes() (n int) {
	for i := range p.internal {
		n += p.internal[i].size
	}
	return n
}

// enqueueTimers queues the commands for the state machine's due timers, unless an earlier batch is unapplied.
func (p *proposer) enqueueTimers() {
	if !p.ready || p.pendingTimers > 0 {
		return
	}
	if at, ok := p.m.NextDue(); ok && at <= p.leaderTime() {
		for _, c := range p.m.Due(p.leaderTime(), maxTimerCommands) {
			p.enqueueInternal(c, 0)
			p.pendingTimers++
		}
	}
}

func (p *proposer) timerApplied() { p.pendingTimers-- }

// waitApplied notes that a command may have added a wait to the shard.
func (p *proposer) waitApplied() { p.lastWait = p.now }

// entryDue reports whether an entry is needed regardless of client commands.
func (p *proposer) entryDue() bool {
	if len(p.internal) > 0 {
		return true
	}
	at := p.nextTimeEntry()
	return p.ready && at != 0 && at <= p.now
}

// nextTimeEntry returns the time at which an idle leader must log its leader time, or 0.
func (p *proposer) nextTimeEntry() Time {
	switch {
	case p.m.HasClientTimers():
		return p.lastProposed + timeEntryInterval
	case p.m.HasWaiters():
		return p.lastProposed + max(timeEntryInterval, (p.lastProposed-p.lastWait)/waitAgeDivisor)
	}
	return 0
}

// nextDeadline returns the next time at which a proposal becomes due, or 0.
func (p *proposer) nextDeadline() Time {
	at := earliest(p.delayedUntil, p.nextTimeEntry())
	if due, ok := p.m.NextDue(); ok && p.pendingTimers == 0 {
		at = earliest(at, max(p.clock.nodeTime+Time(due-p.clock.base), 1))
	}
	return at
}

func (p *proposer) canPropose() bool {
	return !p.leaving() && len(p.inflight) < p.cfg.Limits.InflightEntries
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
	if !p.ready || len(p.queue) > maxDelayedCommands || until <= p.now {
		return false
	}
	for i := range p.queue {
		c := &p.queue[i].cmd
		if c.Kind != shard.KindAcquire || !queueing(c) {
			return false
		}
		// The commands in flight could free the lock only if they outnumber its waiters.
		if waiters, held := p.m.Queue(c.Name); !held || inflight > waiters {
			return false
		}
	}
	p.delayedUntil = until
	return true
}

// hasPending reports whether an acquire with the command's session, ID and name is admitted but not applied.
func (p *proposer) hasPending(c *shard.Command) bool {
	session := p.sender(c).Session
	same := func(o op) bool {
		return o.kind == shard.KindAcquire && o.acq == c.Acquire && o.name == c.Name &&
			(o.reg != 0 && o.reg == c.Registration || o.reg == 0 && o.session == session)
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
	limits := &p.cfg.Limits
	var entries []*raftpb.Entry
	batch := shard.Batch{Time: p.leaderTime(), WallMS: p.in.WallMS, Commands: p.commands}
	internal, queue, inflight := p.internal, p.queue, p.inflight
	// Raft copies proposed data, so the buffer can be reused (see TestProposalsAreCopied).
	p.scratch = p.scratch[:0]
	raise, raising := p.raiseToken()
	for len(entries) == 0 || len(internal)+len(queue) > 0 && len(inflight) < limits.InflightEntries {
		next := proposal{index: p.raft.LastIndex + uint64(len(entries)) + 1, term: p.group.Term, at: p.now,
			ops: make([]op, 0, min(len(internal)+len(queue), limits.BatchCommands))}
		batch.Commands = batch.Commands[:0]
		if raising && len(entries) == 0 {
			next.ops, batch.Commands = append(next.ops, op{kind: raise.Kind}), append(batch.Commands, raise)
		}
		size, count := 0, 0
		fill := func(qs []queued) []queued {
			for len(qs) > 0 && count < limits.BatchCommands && (size+qs[0].size <= limits.BatchBytes || count == 0) {
				size, count = size+qs[0].size, count+1
				next.ops = append(next.ops, qs[0].op)
				batch.Commands = append(batch.Commands, qs[0].cmd)
				if c := &batch.Commands[len(batch.Commands)-1]; c.NeedsStamp() {
					c.Setting = p.limitStamp(c.Name)
				}
				qs = qs[1:]
			}
			return qs
		}
		if internal = fill(internal); len(internal) == 0 {
			queue = fill(queue)
		}
		start := len(p.scratch)
		p.scratch = batch.AppendTo(p.scratch)
		clear(batch.Commands)
		p.commands = batch.Commands
		entries = append(entries, &raftpb.Entry{Data: slices.Clip(p.scratch[start:])})
		inflight = append(inflight, next)
	}
	if !p.raft.Propose(entries...) {
		return
	}
	if raising {
		p.raised = raise.Token
		p.pendingCommands++
	}
	p.counters.Proposals += uint64(len(entries))
	p.counters.Commands += uint64(len(p.internal) - len(internal) + len(p.queue) - len(queue))
	p.internal, p.queue, p.inflight = compact(p.internal, internal), compact(p.queue, queue), inflight
	p.lastProposed = p.now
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

// proposeAlone proposes a command in an entry of its own, ahead of the queues. It returns false if raft drops it.
func (p *proposer) proposeAlone(c shard.Command) bool {
	b := shard.Batch{Time: p.leaderTime(), WallMS: p.in.WallMS, Commands: []shard.Command{c}}
	ok := p.proposeEntry(op{kind: c.Kind}, b.AppendTo(nil))
	if ok {
		p.pendingCommands++
		p.counters.Proposals++
		p.counters.Commands++
		p.lastProposed = p.now
	}
	return ok
}

// proposeEach proposes one entry for each queued command of the meta shard.
func (p *proposer) proposeEach() {
	for len(p.queue) > 0 && p.canPropose() && p.proposeEntry(p.queue[0].op, p.queue[0].data) {
		p.counters.Proposals++
		p.queue = compact(p.queue, p.queue[1:])
	}
}

// proposeEntry proposes an entry with one encoded command, and returns false if raft drops it.
func (p *proposer) proposeEntry(o op, data []byte) bool {
	if !p.raft.Propose(&raftpb.Entry{Data: data}) {
		return false
	}
	p.inflight = append(p.inflight, proposal{
		index: p.raft.LastIndex, term: p.group.Term, at: p.now, ops: []op{o},
	})
	return true
}

// take removes and returns the proposal with the index and term of the applied entry e, or the zero proposal.
// It fails proposals that another leader has overwritten.
func (p *proposer) take(e *raftpb.Entry) proposal {
	for len(p.inflight) > 0 && p.inflight[0].index <= e.GetIndex() {
		first := p.inflight[0]
		p.inflight = slices.Delete(p.inflight, 0, 1)
		p.pendingCommands -= len(first.ops)
		for i := range first.ops {
			first.ops[i].charge.release()
		}
		if first.index == e.GetIndex() && first.term == e.GetTerm() {
			return first
		}
		p.failProposal(&first)
	}
	return proposal{}
}
