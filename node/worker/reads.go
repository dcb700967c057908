package worker

import (
	"encoding/binary"
	"encoding/hex"
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3"
)

// readQueue batches what must be confirmed by a quorum before it is answered:
// reads, and acknowledgements of renewals. At most one confirmation round
// (ReadIndex) per shard is outstanding; what arrives meanwhile waits for the
// next one, which begins after it arrived. Each round has a context of its own,
// and a round that is late is begun anew under a new one.
type readQueue struct {
	next []readItem
	// prompt: the next round begins now. Unset while only renewals of streams
	// wait, and patient inventories, which share the round that goes with the next
	// heartbeats: a round costs as much as the heartbeats do.
	prompt bool
	cur    []readItem
	// ctx of the outstanding round, 0 for none.
	ctx, lastCtx uint64
	begun        Time
	// late counts the rounds in a row that were. Each gives the next one twice the time:
	// the replicas of the meta shard may be further apart than a round is patient.
	late      int
	confirmed []confirmedRound
	// held are renewals that may not move a deadline yet: the leader's own first
	// entry has not applied (W3), or a handover is out (W6).
	held []readItem
	// inventories are confirmed and wait for a step with budget left.
	inventories []readItem
}

// readItem is a read, a share in a Locate, a renewal, or a wish of the driver.
type readItem struct {
	stream StreamID
	req    *nodev1.Request
	loc    *locating

	renew *renewal
	entry int // index in renew.known, or -1
	reg   shard.Registration

	members *SetMembers
	names   *DriveMigration
}

type confirmedRound struct {
	index uint64
	items []readItem
}

// locating is a Locate that waits for several shards.
type locating struct {
	stream  StreamID
	id      uint64
	session shard.SessionID
	left    int
	res     *nodev1.LocateResult
}

func (q *readQueue) size() int { return len(q.next) + len(q.cur) + len(q.held) + len(q.inventories) }

// admitRead queues a read.
func (r *replica) admitRead(s StreamID, req *nodev1.Request) {
	if name := req.GetDescribe().GetName() + req.GetCheckToken().GetName(); mutantEarlyOwner && name != "" && r.m != nil && !r.m.Owns(name) {
		if resp := (&nodev1.Response{Id: req.Id}); r.notHere(name, resp) {
			r.w.respond(s, resp)
			return
		}
	}
	switch {
	case !r.leading:
		r.notLeader(s, req.Id)
	case r.reads.size() >= r.w.cfg.Limits.Reads:
		r.overloaded(s, req.Id, "pending_reads", r.w.cfg.Limits.Reads)
	default:
		r.reads.next = append(r.reads.next, readItem{stream: s, req: req})
		if !req.GetInventory().GetBatchable() {
			r.reads.prompt = true
			r.w.mark(r)
		}
	}
}

// locate asks every shard that is led here where the session is registered.
func (w *Worker) locate(s StreamID, id uint64, q *nodev1.Locate) {
	l := &locating{stream: s, id: id, res: &nodev1.LocateResult{}}
	if len(q.GetSessionId()) != len(l.session) {
		w.reject(s, id, invalid("session_id", "must be 16 bytes"), nil)
		return
	}
	copy(l.session[:], q.SessionId)
	for _, r := range w.replicas {
		switch {
		case r.m == nil || !r.initialised():
		case !r.leading || r.reads.size() >= w.cfg.Limits.Reads:
			l.elsewhere(r)
		default:
			l.left++
			r.reads.next, r.reads.prompt = append(r.reads.next, readItem{loc: l}), true
			w.mark(r)
		}
	}
	if l.left == 0 {
		l.done(w)
	}
}

func (l *locating) elsewhere(r *replica) {
	h := r.hint()
	if h.Node == uint64(r.w.cfg.Node) {
		h.Node = 0
	}
	l.res.LeaderHints = append(l.res.LeaderHints, h)
}

func (l *locating) done(w *Worker) {
	w.respond(l.stream, &nodev1.Response{Id: l.id, Result: &nodev1.Response_Locate{Locate: l.res}})
}

// beginRound asks for a confirmation of everything that waits, if none is
// outstanding or the outstanding one is late. A new leader has none before the
// first entry of its term has applied: raft would park it.
func (r *replica) beginRound() {
	q := &r.reads
	if !r.leading || !r.ready {
		return
	}
	if q.ctx != 0 {
		if r.w.now < r.roundLate() {
			return
		}
		q.late++
		q.next, q.prompt = append(q.cur, q.next...), true
		q.cur, q.ctx = nil, 0
	}
	if len(q.next) == 0 || !q.prompt {
		return
	}
	q.cur, q.next, q.prompt = q.next, nil, false
	q.lastCtx++
	q.ctx, q.begun = q.lastCtx, r.w.now
	r.w.counters.Rounds++
	r.rn.ReadIndex(binary.LittleEndian.AppendUint64(nil, q.ctx))
}

// roundLate is when the outstanding round is begun anew: after half an election timeout,
// and later if the one before it was late, too.
func (r *replica) roundLate() Time {
	return r.reads.begun + r.w.electionTimeout()/2<<min(r.reads.late, 3)
}

// confirm takes the rounds that a quorum confirmed.
func (r *replica) confirm(states []raft.ReadState) {
	q := &r.reads
	for _, s := range states {
		if q.ctx == 0 || len(s.RequestCtx) != 8 || binary.LittleEndian.Uint64(s.RequestCtx) != q.ctx {
			continue // of an earlier round that was given up, or of an earlier term
		}
		q.confirmed = append(q.confirmed, confirmedRound{s.Index, q.cur})
		q.cur, q.ctx, q.late = nil, 0, 0
	}
}

// serveReads answers the confirmed items that the applied state covers.
func (r *replica) serveReads() {
	q := &r.reads
	for len(q.confirmed) > 0 && q.confirmed[0].index <= r.applied() {
		items := q.confirmed[0].items
		q.confirmed = q.confirmed[1:]
		for i := range items {
			if items[i].req.GetInventory() != nil {
				q.inventories = append(q.inventories, items[i])
			} else {
				r.serve(&items[i])
			}
		}
	}
}

// serveInventories serves at least one waiting inventory, and more while the
// step's budget lasts.
func (r *replica) serveInventories() {
	for q := &r.reads; len(q.inventories) > 0; {
		r.serve(&q.inventories[0])
		if q.inventories = q.inventories[1:]; r.w.budget <= 0 {
			r.w.scanning = append(r.w.scanning, r)
			return
		}
	}
}

func (r *replica) serve(it *readItem) {
	switch {
	case it.members != nil:
		r.changeMembers(it.members)
		return
	case it.names != nil:
		r.wishNames(it.names)
		return
	case it.renew != nil:
		r.acknowledge(it)
		return
	case it.loc != nil:
		if v, ok := r.m.Lookup(it.loc.session); ok {
			it.loc.res.Located = append(it.loc.res.Located, &nodev1.Located{
				Shard: uint32(r.shard), Registration: uint64(v.Registration), Epoch: v.Epoch, StreamGen: v.StreamGen})
		}
		if it.loc.left--; it.loc.left == 0 {
			it.loc.done(r.w)
		}
		return
	}
	r.w.counters.Reads++
	resp := &nodev1.Response{Id: it.req.Id}
	switch op := it.req.Op.(type) {
	case *nodev1.Request_Describe:
		if !mutantEarlyOwner && r.notHere(op.Describe.Name, resp) {
			break
		}
		resp.Result = &nodev1.Response_Describe{Describe: r.describe(r.m.Describe(op.Describe.Name))}
	case *nodev1.Request_CheckToken:
		if !mutantEarlyOwner && r.notHere(op.CheckToken.Name, resp) {
			break
		}
		resp.Result = &nodev1.Response_CheckToken{CheckToken: &lockv1.CheckTokenResponse{
			Current: r.m.CheckToken(op.CheckToken.Name, shard.Token(op.CheckToken.Token))}}
	case *nodev1.Request_Probe:
		r.serveProbe(op.Probe, it.reg, resp)
	case *nodev1.Request_List:
		r.beginList(it.stream, it.req.Id, op.List)
		return
	case *nodev1.Request_Inventory:
		r.inventory(it.stream, op.Inventory, resp)
	case *nodev1.Request_ListRegistrations:
		res := listRegistrations(r.m.Registrations, op.ListRegistrations)
		resp.Result = &nodev1.Response_ListRegistrations{ListRegistrations: res}
	}
	r.w.respond(it.stream, resp)
}

// maxRegistrations bounds one answer.
const maxRegistrations = 10_000

func clampMax(v uint32, limit int) int {
	if v == 0 || v > uint32(limit) {
		return limit
	}
	return int(v)
}

// notHere rejects a read of a name that is not served here. It is asked together
// with the read, after the read index applied.
func (r *replica) notHere(name string, resp *nodev1.Response) bool {
	if resp.Failure = checkName(name); resp.Failure != nil {
		return true
	}
	place, to := r.m.Where(name)
	res := shard.Result{Status: shard.StatusNotOwner, Shard: to}
	switch place {
	case shard.Here:
		return false
	case shard.Frozen:
		res.Status = shard.StatusFrozen
	case shard.Moved:
		res.Status = shard.StatusMoved
	}
	resp.Failure, resp.MovedTo = r.failure(&op{}, &res), uint32(to)
	return true
}

// describe shows a lock as of now. The state knows the time of its last entry
// only, which on a quiet shard lies seconds back.
func (r *replica) describe(v shard.LockView) *lockv1.DescribeResponse {
	since := int64(max(r.leaderTime()-r.m.Time(), 0))
	for i := range v.Holders {
		v.Holders[i].HeldFor += since
	}
	for i := range v.Queue {
		v.Queue[i].Waiting += since
	}
	v.Delayed -= since // one that is over keeps nobody away
	d := &lockv1.DescribeResponse{Name: v.Name, Holders: holders(v.Holders), Waiters: uint64(v.Waiters), Mode: lockv1.Mode(v.Mode),
		Limit: v.Limit, Shard: uint32(r.shard), DelayedMs: uint64((max(v.Delayed, 0) + ms - 1) / ms)}
	for i, h := range v.Holders {
		d.Holders[i].Session = hex.EncodeToString(h.Session[:])
	}
	for _, q := range v.Queue {
		d.Queue = append(d.Queue, &lockv1.Waiter{Client: q.Client, Session: hex.EncodeToString(q.Session[:]), Mode: lockv1.Mode(q.Mode), Permits: q.Permits, WaitingMs: uint64(max(q.Waiting, 0) / ms)})
	}
	return d
}

// inventoryPart is about how many bytes one part of an inventory has.
const inventoryPart = 256 << 10

// inventory answers with all parts but the last, which it puts into resp. What is
// in frozen slices is left out: this shard renews it no more.
func (r *replica) inventory(s StreamID, q *nodev1.Inventory, resp *nodev1.Response) {
	reg := shard.Registration(q.Registration)
	delta, isDelta := r.m.InventorySince(reg, q.SinceEpoch, inventoryPart/binary.MaxVarintLen64)
	epoch, holds, waits, ok := delta.Epoch, delta.Holds, delta.Waits, isDelta
	if !isDelta {
		epoch, holds, waits, ok = r.m.Inventory(reg)
	}
	if !ok {
		res := shard.Result{Status: shard.StatusNoRegistration}
		if to := r.m.MovedTo(reg); len(to) > 0 {
			res.Status, res.Shard = shard.StatusMoved, to[len(to)-1]
		}
		resp.Failure, resp.MovedTo = r.failure(&op{reg: reg}, &res), uint32(res.Shard)
		return
	}
	r.w.budget -= len(holds) + len(waits) + len(delta.Scope)
	elsewhere, frozen := shardIDs(r.m.Elsewhere(reg)), r.m.FrozenSlices()
	leaves := func(name string) bool {
		return slices.ContainsFunc(frozen, func(f shard.FrozenSlice) bool { return f.Selector.Contains(name) })
	}
	holds = slices.DeleteFunc(holds, func(h shard.InventoryHold) bool { return leaves(h.Name) })
	waits = slices.DeleteFunc(waits, func(x shard.InventoryWait) bool { return leaves(x.Name) })
	var inv *lockv1.InventoryEvent
	var part uint32
	size := 0
	begin := func() {
		inv, size = &lockv1.InventoryEvent{Shard: uint32(r.shard), Registration: uint64(reg), Epoch: epoch, Part: part, MovedToShards: elsewhere}, 0
		part++
	}
	room := func(name string) {
		const overhead = 24
		if size += len(name) + overhead; size > inventoryPart {
			inv.More = true
			r.w.respond(s, &nodev1.Response{Id: resp.Id, Result: &nodev1.Response_Inventory{Inventory: inv}})
			begin()
		}
	}
	begin()
	for _, h := range holds {
		room(h.Name)
		inv.Holds = append(inv.Holds, &lockv1.InventoryHold{Seq: h.Acquire.Seq, Name: h.Name, Token: uint64(h.Token)})
	}
	for _, x := range waits {
		room(x.Name)
		inv.Waits = append(inv.Waits, &lockv1.InventoryWait{Seq: x.Acquire.Seq, Name: x.Name})
	}
	if mutantDeltaWithoutScope {
		delta.Scope = nil
	}
	if isDelta {
		inv.Delta = &lockv1.InventoryDelta{Scope: delta.Scope, Checksum: delta.Checksum}
	}
	resp.Result = &nodev1.Response_Inventory{Inventory: inv}
}

// failReads: the leader's office ended. Renewals stay unanswered: silence never
// renews.
func (r *replica) failReads() {
	q := &r.reads
	fail := func(items []readItem) {
		for i := range items {
			switch it := &items[i]; {
			case it.renew != nil:
			case it.members != nil:
				r.membersNotLed(it.members, ErrNotLeader)
			case it.names != nil:
				r.namesNotLed(it.names, ErrNotLeader)
			case it.loc != nil:
				it.loc.elsewhere(r)
				if it.loc.left--; it.loc.left == 0 {
					it.loc.done(r.w)
				}
			default:
				r.notLeader(it.stream, it.req.Id)
			}
		}
	}
	for i := range q.confirmed {
		fail(q.confirmed[i].items)
	}
	fail(q.inventories)
	fail(q.cur)
	fail(q.next)
	r.failLists()
	r.reads = readQueue{lastCtx: q.lastCtx} // contexts are never used again
}
