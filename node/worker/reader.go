package worker

import (
	"encoding/hex"
	"math"
	"slices"

	"github.com/mortise-lock/mortise/node/raftgroup"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3"
)

// reader serves the requests that need a ReadIndex round (W3).
type reader struct {
	owners
	queue raftgroup.ReadQueue[readItem]
	// inventories holds the Inventory requests that have passed their ReadIndex round and wait for a step with work
	// budget left.
	inventories []readItem
	// recent is set if a request has needed a ReadIndex round of its own in this heartbeat interval.
	recent bool
}

// readItem is a request that waits for a ReadIndex round. Exactly one of its pointers is set.
type readItem struct {
	req       *nodev1.Request
	locate    *locateCall
	renew     *renewal
	members   *SetMembers
	migration *DriveMigration

	stream StreamID           // source of req
	entry  int                // index in renew.known
	reg    shard.Registration // live when the renewal or probe arrived
}

// pending returns the number of requests that count against Limits.Reads.
func (rd *reader) pending() int {
	return rd.queue.Len() + len(rd.inventories) + len(rd.l.leases.deferred)
}

// enqueue adds an item and starts a ReadIndex round as soon as possible.
func (rd *reader) enqueue(it readItem) {
	rd.queue.Add(it)
	rd.queue.Flush()
	rd.recent = true
	rd.r.Wake()
}

// admitRead queues an item for a ReadIndex round, or rejects it.
func (r *replica) admitRead(it readItem) {
	switch {
	case r.leader == nil:
		r.rejectRead(&it, ErrNotLeader)
	case r.leader.reads.pending() >= r.w.cfg.Limits.Reads:
		r.rejectRead(&it, ErrOverloaded)
	case it.req.GetInventory().GetBatchable():
		r.leader.reads.queue.Add(it)
	default:
		r.leader.reads.enqueue(it)
	}
}

// rejectRead fails an item with ErrNotLeader or ErrOverloaded.
func (r *replica) rejectRead(it *readItem, err error) {
	switch out := r.w.out; {
	case it.renew != nil: // dropped: without an ack the client does not extend its lease
	case it.members != nil:
		resp := MembersSet{ID: it.members.ID, Err: err, Leader: r.remoteLeader(), Term: r.group.Term}
		if r.leader != nil {
			resp.Leader = r.w.cfg.Node
		}
		out.MembersSet = append(out.MembersSet, resp)
	case it.migration != nil:
		out.MigrationProgress = append(out.MigrationProgress, MigrationProgress{
			ID: it.migration.ID, Err: err, Leader: r.remoteLeader(), Term: r.group.Term,
		})
	case it.locate != nil:
		it.locate.result.LeaderHints = append(it.locate.result.LeaderHints, r.leaderHint())
		it.locate.done(r.w)
	case err == ErrOverloaded:
		r.rejectOverloaded(it.stream, it.req.Id, "pending_reads", r.w.cfg.Limits.Reads)
	default:
		r.rejectNotLeader(it.stream, it.req.Id)
	}
}

// failAll rejects all pending items on step-down, oldest round first.
func (rd *reader) failAll() {
	rd.queue.Release(math.MaxUint64, func(it *readItem) { rd.r.rejectRead(it, ErrNotLeader) })
	for _, it := range slices.Concat(rd.inventories, rd.queue.Unconfirmed()) {
		rd.r.rejectRead(&it, ErrNotLeader)
	}
}

// confirm processes a Ready's read states and serves the items whose read index has applied.
func (rd *reader) confirm(states []raft.ReadState) {
	rd.queue.Confirm(states)
	rd.queue.Release(rd.r.sm.Applied(), rd.dispatch)
}

// confirmAttached serves the items whose round of beats a quorum has accepted.
func (rd *reader) confirmAttached() {
	if rd.queue.ConfirmAttached(rd.r.group) {
		rd.confirm(nil)
		rd.r.Wake()
	}
}

func (rd *reader) dispatch(it *readItem) {
	switch {
	case it.members != nil:
		rd.l.changeMembers(it.members)
	case it.migration != nil:
		rd.l.source.drive(it.migration)
	case it.renew != nil:
		rd.l.leases.acknowledge(it)
	case it.locate != nil:
		if v, ok := rd.r.m.Lookup(it.locate.session); ok {
			it.locate.result.Located = append(it.locate.result.Located, &nodev1.Located{
				Shard: uint32(rd.r.shard), Registration: uint64(v.Registration), Epoch: v.Epoch,
				StreamGen: v.StreamGen})
		} else if e, _ := rd.r.m.Ended(it.locate.session); e.Reason == shard.ReasonRevoked && e.StreamGen != 0 {
			// Without a registration number, this lets a repeated revocation complete a partial one.
			it.locate.result.Located = append(it.locate.result.Located,
				&nodev1.Located{Shard: uint32(rd.r.shard), StreamGen: e.StreamGen})
		}
		it.locate.done(rd.w)
	case it.req.GetInventory() != nil:
		rd.inventories = append(rd.inventories, *it)
	default:
		rd.serve(it)
	}
}

// serve responds to a gateway's read after its ReadIndex round.
func (rd *reader) serve(it *readItem) {
	rd.w.counters.Reads++
	r, resp := rd.r, &nodev1.Response{Id: it.req.Id}
	switch op := it.req.Op.(type) {
	case *nodev1.Request_Describe:
		rd.l.watches.describe(it.stream, it.req.Id, op.Describe)
		return
	case *nodev1.Request_CheckToken:
		if !r.failUnlessServed(op.CheckToken.Name, resp) {
			resp.Result = &nodev1.Response_CheckToken{CheckToken: &lockv1.CheckTokenResponse{
				Current: r.m.CheckToken(op.CheckToken.Name, shard.Token(op.CheckToken.Token))}}
		}
	case *nodev1.Request_Fast:
		rd.l.fast.serve(op.Fast, resp)
	case *nodev1.Request_Probe:
		rd.l.leases.serveProbe(op.Probe, it.reg, resp)
	case *nodev1.Request_List:
		rd.l.lists.start(it.stream, it.req.Id, op.List)
		return
	case *nodev1.Request_Inventory:
		rd.inventory(it.stream, op.Inventory, resp)
	case *nodev1.Request_ListRegistrations:
		res := listRegistrations(r.m.Registrations, op.ListRegistrations)
		resp.Result = &nodev1.Response_ListRegistrations{ListRegistrations: res}
	}
	rd.w.respond(it.stream, resp)
}

// failUnlessServed sets resp.Failure and returns true if the name is invalid, frozen or owned by another
// shard. It must run after the read index has applied, because ownership can change until then.
func (r *replica) failUnlessServed(name string, resp *nodev1.Response) bool {
	if resp.Failure = checkName(name); resp.Failure != nil {
		return true
	}
	place, to := r.m.Locate(name)
	res := shard.Result{Status: shard.StatusNotOwner, Shard: to}
	switch place {
	case shard.LocationLocal:
		return false
	case shard.LocationFrozen:
		res.Status = shard.StatusFrozen
	case shard.LocationMoved:
		res.Status = shard.StatusMoved
	}
	resp.Failure, resp.MovedTo = r.failure(&op{}, &res), uint32(to)
	return true
}

// describe converts a lock to its wire form. It advances the durations to the current leader time, because
// the state machine's clock stops at the last entry.
func (l *leader) describe(v shard.LockView) *lockv1.DescribeResponse {
	elapsed := int64(max(l.leaderTime()-l.r.m.Time(), 0))
	for i := range v.Holders {
		v.Holders[i].HeldFor += elapsed
	}
	for i := range v.Queue {
		v.Queue[i].Waiting += elapsed
	}
	v.Delayed -= elapsed
	d := &lockv1.DescribeResponse{Name: v.Name, Holders: holders(v.Holders), Waiters: uint64(v.Waiters),
		Mode: lockv1.Mode(v.Mode), Limit: v.Limit, Shard: uint32(l.r.shard),
		DelayedMs: uint64((max(v.Delayed, 0) + ms - 1) / ms), Version: formatVersion(v.Version)}
	if d.DelayedMs > 0 {
		d.MinHoldToken = uint64(v.MinHoldToken)
	}
	for i, h := range v.Holders {
		d.Holders[i].Session = hex.EncodeToString(h.Session[:])
	}
	for _, q := range v.Queue {
		d.Queue = append(d.Queue, &lockv1.Waiter{
			Client: q.Client, Session: hex.EncodeToString(q.Session[:]), Mode: lockv1.Mode(q.Mode), Permits: q.Permits,
			WaitingMs: uint64(max(q.Waiting, 0) / ms),
		})
	}
	return d
}

// locateCall collects the results of a Locate from the worker's shards.
type locateCall struct {
	stream  StreamID
	id      uint64
	session shard.SessionID
	pending int
	result  *nodev1.LocateResult
}

// locate looks a session up in all lock shards with a local leader, and returns leader hints for the others.
func (w *Worker) locate(s StreamID, id uint64, q *nodev1.Locate) {
	if len(q.GetSessionId()) != len(shard.SessionID{}) {
		w.reject(s, id, invalid("session_id", "must be 16 bytes"), nil)
		return
	}
	// The initial count keeps an immediate rejection from completing the call during the loop.
	c := &locateCall{
		stream: s, id: id, session: shard.SessionID(q.SessionId), pending: 1, result: &nodev1.LocateResult{},
	}
	for _, r := range w.replicas {
		if r.m != nil && r.group.Initialized() {
			c.pending++
			r.admitRead(readItem{locate: c})
		}
	}
	c.done(w)
}

// done records that one shard has finished, and responds after the last one.
func (c *locateCall) done(w *Worker) {
	if c.pending--; c.pending == 0 {
		w.respond(c.stream, &nodev1.Response{Id: c.id, Result: &nodev1.Response_Locate{Locate: c.result}})
	}
}
