package worker

import (
	"encoding/hex"
	"math"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/node/raftgroup"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3"
	"google.golang.org/protobuf/proto"
)

// reader serves the requests that need a ReadIndex round (W3).
type reader struct {
	*termEnv
	dispatch func(*readItem) // receives the items whose read index has applied

	queue raftgroup.ReadQueue[readItem]
	// budget covers all items but renewals, until they are served.
	budget   queueBudget
	renewals share.Pool[string] // see pendingRenewals
	// recent is set if a request has needed a ReadIndex round of its own in this heartbeat interval.
	recent bool
}

// readItem is a request that waits for a ReadIndex round. Exactly one of its pointers is set, except that a
// locate also has req.
type readItem struct {
	req    *nodev1.Request
	locate *locateCall
	renew  *renewal
	call   *Call // a SetMembers or DriveMigration

	stream  StreamID           // source of req
	entry   int                // index in renew.req.Tags
	reg     shard.Registration // live when the renewal or hold check arrived
	charge  charge
	waker   uint32 // for a woken FindFree, 1 plus the index of the name that has changed, or 0
	woken   bool   // a Describe or FindFree that has been blocked
	renewed bool   // a hold check that has moved the deadline
}

// pendingRenewals is the number of renewals that may wait for a ReadIndex round without a charge, which would add to
// the cost of each. Accounts share as many again. A session has about one at a time.
const pendingRenewals = 1 << 17

// reserveRenewal is like reserve for a renewal, given the number of deferred ones.
func (rd *reader) reserveRenewal(it *readItem, deferred int) bool {
	if rd.queue.Len()+deferred < pendingRenewals {
		return true
	}
	rd.renewals.Capacity = pendingRenewals
	return it.charge.take(&rd.renewals, it.renew.req.Account, 1)
}

// reserve charges an item to the account of its request, and reports whether that is within its share.
func (rd *reader) reserve(it *readItem) bool {
	return it.charge.take(rd.budget.pool(concernsLease(it.req)), it.req.GetAccount(), requestBytes(it.req))
}

// add adds an item that can wait for the next heartbeat interval.
func (rd *reader) add(it readItem) { rd.queue.Add(it) }

// flush makes a ReadIndex round due for the items that were added.
func (rd *reader) flush() { rd.queue.Flush() }

// advance starts a ReadIndex round if one is due, but not before the term's first entry has applied (W3). Raft
// postpones such a round only if there are other voters. It answers a sole voter at once with the commit index, which
// may lack acknowledged entries after a restart (W11).
func (rd *reader) advance() {
	if rd.ready && rd.queue.Start(rd.group) {
		rd.counters.ReadIndexRounds++
	}
}

// joinRound gives a leader its part in a round. Renewals share one confirmation per round:
// the beats, or a ReadIndex round that replaces the plain heartbeat.
func (rd *reader) joinRound(round uint64, leaderIdle func() bool, send func(NodeID, Beat)) {
	q := &rd.group.Quiescence
	if !q.Active() {
		q.Lead(!rd.recent && leaderIdle())
		rd.recent = false
	}
	if q.Active() {
		rd.queue.Attach(round, rd.raft.LastIndex)
		q.Send(round, send)
		rd.confirmAttached()
	} else if rd.queue.Idle() && rd.queue.Flush() {
		// Back-to-back ReadIndex rounds would keep a leader with slow followers from ever becoming quiescent.
		rd.Wake()
	}
}

// enqueue adds an item and starts a ReadIndex round as soon as possible.
func (rd *reader) enqueue(it readItem) {
	rd.queue.Add(it)
	rd.queue.Flush()
	rd.recent = true
	rd.Wake()
}

// admitRead queues an item for a ReadIndex round, or rejects it.
func (r *replica) admitRead(it readItem) {
	switch {
	case r.leader == nil:
		r.rejectRead(&it, ErrNotLeader)
	case !r.leader.reads.reserve(&it):
		r.rejectRead(&it, ErrOverloaded)
	default:
		r.leader.reads.enqueue(it)
	}
}

// rejectRead fails an item with ErrNotLeader or ErrOverloaded.
func (r *shardEnv) rejectRead(it *readItem, err error) {
	it.charge.release()
	switch {
	case it.renew != nil: // dropped: without an ack the client does not extend its lease
	case it.call != nil:
		r.out.complete(CallResult{ID: it.call.ID, Err: err, Leader: r.remoteLeader()})
	case it.locate != nil:
		it.locate.result.LeaderHints = append(it.locate.result.LeaderHints, r.leaderHint())
		it.locate.done(r.env)
	case err != ErrOverloaded:
		r.rejectNotLeader(it.stream, it.req.Id)
	default:
		r.rejectOverShare(it.stream, it.req, "pending_reads", r.cfg.Limits.ReadBytes)
	}
}

// failAll rejects all pending items on step-down, oldest round first.
func (rd *reader) failAll() {
	rd.queue.Release(math.MaxUint64, func(it *readItem) { rd.rejectRead(it, ErrNotLeader) })
	for _, it := range rd.queue.Unconfirmed() {
		rd.rejectRead(&it, ErrNotLeader)
	}
}

// confirm processes a Ready's read states and serves the items whose read index has applied.
func (rd *reader) confirm(states []raft.ReadState) {
	rd.queue.Confirm(states)
	rd.queue.Release(rd.sm.Applied(), rd.dispatch)
}

// confirmAttached serves the items whose round of beats a quorum has accepted.
func (rd *reader) confirmAttached() {
	if rd.queue.ConfirmAttached(rd.group) {
		rd.confirm(nil)
		rd.Wake()
	}
}

// dispatchRead routes an item whose read index has applied.
func (l *leader) dispatchRead(it *readItem) {
	switch {
	case it.call != nil && it.call.SetMembers != nil:
		l.out.complete(CallResult{ID: it.call.ID, Members: l.changeMembers(it.call.SetMembers)})
	case it.call != nil:
		l.out.complete(CallResult{ID: it.call.ID, Migration: l.source.drive(it.call.DriveMigration)})
	case it.renew != nil:
		l.leases.acknowledge(it)
	case it.locate != nil:
		if v, ok := l.m.Lookup(it.locate.session); ok {
			it.locate.result.Located = append(it.locate.result.Located,
				&nodev1.Located{Shard: uint32(l.shard), Registration: uint64(v.Registration)})
		} else if e, _ := l.m.Ended(it.locate.session); e.Reason == shard.ReasonRevoked {
			// Without a registration number, this lets a repeated revocation complete a partial one.
			it.locate.result.Located = append(it.locate.result.Located, &nodev1.Located{Shard: uint32(l.shard)})
		}
		it.locate.done(l.env)
	case it.req.GetAcquire() != nil:
		l.serveRepeatedWait(it)
	case it.req.GetFast() != nil:
		l.serveRead(it) // at once, so that later operations do not overtake it
	default:
		l.scheduleRead(it)
		return
	}
	it.charge.release()
}

// serveRead responds to a gateway's read after its ReadIndex round.
func (l *leader) serveRead(it *readItem) {
	if !it.woken {
		l.counters.Reads++
		l.stats.recordUnlogged()
	}
	resp := &nodev1.Response{Id: it.req.Id}
	switch op := it.req.Op.(type) {
	case *nodev1.Request_Describe:
		l.watches.describe(it)
		return
	case *nodev1.Request_FindFree:
		l.watches.findFree(it)
		return
	case *nodev1.Request_CheckToken:
		if !l.failUnlessServed(op.CheckToken.Name, resp) {
			resp.Result = &nodev1.Response_CheckToken{CheckToken: &lockv1.CheckTokenResponse{
				Current: l.m.CheckToken(op.CheckToken.Name, shard.Token(op.CheckToken.Token))}}
		}
	case *nodev1.Request_CheckLimits:
		l.sweep.check(op.CheckLimits, resp)
	case *nodev1.Request_Fast:
		l.fast.serve(it.req, resp)
	case *nodev1.Request_HoldCheck:
		l.leases.serveHoldCheck(it, resp)
	case *nodev1.Request_ListRegistrations:
		l.workLeft -= l.m.TotalUsage().Registrations
		res := listRegistrations(l.m.Registrations, op.ListRegistrations)
		resp.Result = &nodev1.Response_ListRegistrations{ListRegistrations: res}
	}
	l.respond(it.stream, resp)
}

// failUnlessServed sets resp.Failure and returns true if the name is invalid, frozen or owned by another
// shard. It must run after the read index has applied, because ownership can change until then.
func (r *shardEnv) failUnlessServed(name string, resp *nodev1.Response) bool {
	resp.Failure = ruleFailure(shard.ValidateName(name))
	if resp.Failure != nil {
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

// describeLock converts a lock to its wire form. It advances the durations to the current leader time, because
// the state machine's clock stops at the last entry.
func (t *termEnv) describeLock(v shard.LockView) *lockv1.DescribeResponse {
	elapsed := int64(max(t.leaderTime()-t.m.Time(), 0))
	for i := range v.Holders {
		v.Holders[i].HeldFor += elapsed
	}
	for i := range v.Queue {
		v.Queue[i].Waiting += elapsed
	}
	v.Delayed -= elapsed
	d := &lockv1.DescribeResponse{Name: v.Name, Holders: holders(v.Holders), Waiters: uint64(v.Waiters),
		Mode: lockv1.Mode(v.Mode), Limit: v.Limit, Shard: uint32(t.shard),
		DelayedMs: uint64((max(v.Delayed, 0) + ms - 1) / ms), Version: t.newVersion(v.Version, v.Reservation).String()}
	d.HoldersOmitted = v.Version.Holders - uint32(len(v.Holders))
	if v.Mode == 0 || v.Mode == shard.Counted {
		d.LimitSetting = proto.CloneOf(t.permitLimits.Table.Lookup(v.Name))
		d.PermitsHeld, d.OverriddenLimit = v.Permits, v.OverriddenLimit
	}
	if d.DelayedMs > 0 {
		d.MinHoldToken, d.MinHoldOwner = uint64(v.MinHoldToken), v.MinHoldOwner.Hex()
	}
	d.Reservation = t.describeReservation(v.Name, v.Reservation)
	d.Pools, d.PoolsTruncated = t.poolsOf(v.Name)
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

// describeReservation is like describeLock. It returns nil unless the reservation is still running.
func (t *termEnv) describeReservation(name string, r shard.ReservationView) *lockv1.Reservation {
	if t.remainingOf(r) == 0 {
		return nil
	}
	return t.wireReservation(name, r)
}

// wireReservation converts a reservation to its wire form, even if it has expired.
func (t *termEnv) wireReservation(name string, r shard.ReservationView) *lockv1.Reservation {
	return &lockv1.Reservation{Handle: lockv1.FormatHandle(name, uint64(r.Token), r.Key), Client: r.Client,
		RemainingMs: uint64((t.remainingOf(r) + ms - 1) / ms), Token: uint64(r.Token), Value: r.Value,
		ReservedUnixMs: r.StartMS}
}

// remainingOf returns the rest of a reservation in ns, at the current leader time.
func (t *termEnv) remainingOf(r shard.ReservationView) int64 {
	return max(r.Remaining-int64(max(t.leaderTime()-t.m.Time(), 0)), 0)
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
func (w *Worker) locate(s StreamID, req *nodev1.Request) {
	id, q := req.Id, req.GetLocate()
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
			r.admitRead(readItem{locate: c, req: req})
		}
	}
	c.done(&w.env)
}

// done records that one shard has finished, and responds after the last one.
func (c *locateCall) done(e *env) {
	c.pending--
	if c.pending == 0 {
		e.respond(c.stream, &nodev1.Response{Id: c.id, Result: &nodev1.Response_Locate{Locate: c.result}})
	}
}
