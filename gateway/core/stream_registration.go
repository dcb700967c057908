package core

import (
	"cmp"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// minBatchableTTL is the shortest TTL at which a session can afford to let an inventory wait for the shard's next
// periodic ReadIndex round.
const minBatchableTTL = 4 * time.Second

// fenceRenewals bounds the number of renewals over which an unloaded gateway spreads the commits of a resume.
const fenceRenewals = 16

// streamRegistration is the part of a registration that only stream sessions use.
type streamRegistration struct {
	usedAt Time // when the last command was sent
	// migrationDest is set if holds or waits of the session have migrated to this shard, or are about to.
	migrationDest bool
	// renewUntil is set for a migration destination. Until that time, renewals are forwarded to the shard
	// even if the client does not list it.
	renewUntil Time
	// deferredPushes holds the shard's notifications that arrived before the registration was live. They are
	// delayed because the client must get the inventory first.
	deferredPushes []*nodev1.Push
	// At most one Inventory is outstanding per registration. Further client requests coalesce into one follow-up.
	inventoryPending, inventoryAgain bool
	// sinceEpoch limits the next inventory to changes after that epoch. 0 requests the full inventory.
	sinceEpoch uint64
}

// invalidateIfIdle makes the next use of a long unused registration repeat Register. The shard may have removed it, and
// reliably reports that only for registrations that the client lists in its renewals.
func (st *stream) invalidateIfIdle(g *registration) {
	if g.state == regLive && st.now()-g.usedAt > st.cfg.Retention.Idle/2 && !g.inventoryPending &&
		st.renewal.registration(uint32(g.shard.ID)) != g.num {
		g.state, g.num, g.sinceEpoch = regNone, 0, 0
	}
}

// register sends Register unless this stream has already done so for g.
func (st *stream) register(g *registration) {
	if g.state == regNone {
		g.usedAt = st.now()
		g.register(st.closer != nil || g.migrationDest || st.renewal.registration(uint32(g.shard.ID)) != 0,
			st.onRegisterResponse)
	}
}

// fenceEarlierStreams installs the generation of a resumed stream in the next few shards that the client lists. No
// lease depends on that, so it is spread over several renewals and postponed under load. Otherwise the commits for
// all sessions of a failed gateway would compete with their first renewals.
func (st *stream) fenceEarlierStreams() {
	if st.sess.streamGen == 1 || st.table.renewals.loaded() {
		return
	}
	left := 1 + len(st.renewal.listed)/fenceRenewals
	for _, k := range st.renewal.listed {
		if sh := st.routes.Shard(shard.ID(k.Shard)); left > 0 && sh != nil && !sh.Congested() {
			if g := st.sess.findOrAdd(sh); g.state == regNone {
				st.register(g)
				left--
			}
		}
	}
}

func (st *stream) onRegisterResponse(q *regRequest, resp *nodev1.Response) {
	g, result := q.reg, resp.GetRegister()
	switch {
	case resp.Failure != nil:
		st.onRegistrationFailure(q, resp)
	case result == nil || g.state != regRegistering:
	case result.StreamGen > st.sess.streamGen:
		st.end(superseded())
	case st.closer != nil:
		g.num, g.state = result.Registration, regLive
		st.closer.advance()
	case g.migrationDest:
		g.num, g.state = result.Registration, regSyncing
		st.requestInventory(g)
	default:
		g.num = result.Registration
		st.activate(g)
	}
}

// activate makes a registration live, delivers its deferred pushes and sends its queued operations.
func (st *stream) activate(g *registration) {
	pushes := g.deferredPushes
	g.state, g.deferredPushes = regLive, nil
	st.checkDrained()
	for _, p := range pushes {
		st.handlePush(p)
	}
	if g.state == regLive { // a push may have ended it
		g.drainQueue((*streamOp).send)
		st.renewal.registered(uint32(g.shard.ID), g.num)
	}
}

// onRegistrationFailure handles a permanent failure of Register or Inventory.
func (st *stream) onRegistrationFailure(q *regRequest, resp *nodev1.Response) {
	switch g, f, inventory := q.reg, resp.Failure, q.Msg.GetInventory() != nil; {
	case isOldStreamGen(f):
		st.end(superseded())
	case inventory && isRegistrationGone(f):
		if g.num != 0 {
			st.endRegistration(g, &lockv1.RegistrationEndedEvent{MovedToShards: movedToShards(resp)})
		}
	case inventory && g.state == regLive:
		g.inventoryPending, g.inventoryAgain = false, false // the client retries its resync
	default:
		if q.fail(f) && g.migrationDest {
			st.follow(g.shard.ID)
		}
		st.closer.advance()
	}
}

// endRegistration reports the end of a registration to the client and follows its migrated holds and waits. e is nil if
// the cause is unknown.
func (st *stream) endRegistration(g *registration, e *lockv1.RegistrationEndedEvent) {
	if !g.active() {
		return
	}
	st.emitRegistrationEnded(&lockv1.RegistrationEndedEvent{Shard: uint32(g.shard.ID), Registration: g.num,
		Reason: e.GetReason(), Actor: e.GetActor(), Comment: e.GetComment(), MovedToShards: e.GetMovedToShards()})
	if g.end(e) {
		st.followAll(e.MovedToShards)
	}
	st.closer.advance()
}

func (st *stream) emitRegistrationEnded(e *lockv1.RegistrationEndedEvent) {
	st.renewal.remove(e.Shard)
	st.emit(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_RegistrationEnded{RegistrationEnded: e}})
}

// handlePush handles a shard's notification of a migration, a lost hold or an ended registration.
func (st *stream) handlePush(p *nodev1.Push) {
	lost, ended := p.GetLost(), p.GetRegistrationEnded()
	id, num := cmp.Or(lost.GetShard(), ended.GetShard()), cmp.Or(lost.GetRegistration(), ended.GetRegistration())
	g := st.sess.find(shard.ID(id))
	switch cached := g != nil && g.num == num; {
	case p.GetMoved() != nil:
		st.follow(shard.ID(p.GetMoved().ToShard))
	case lost == nil && ended == nil:
	case !cached && st.renewal.registration(id) != num:
		// Neither this stream nor the client knows the registration.
	case cached && g.state != regLive:
		g.deferredPushes = append(g.deferredPushes, p)
	case lost != nil:
		st.emit(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Lost{Lost: lost}})
	case cached:
		st.endRegistration(g, ended)
	default:
		st.emitRegistrationEnded(ended)
		if !endsSession(ended.Reason) {
			st.followAll(ended.MovedToShards)
		}
	}
}

// resync requests inventories for the client, by default from all shards that this stream has used or listed.
func (st *stream) resync(r *lockv1.InventoryOp) {
	shards, since := r.GetShards(), r.GetSince()
	if len(shards) == 0 {
		for _, g := range st.sess.regs {
			shards = append(shards, uint32(g.shard.ID))
		}
		for _, sh := range st.routes.Shards { // checkFrame bounds the work by their number
			if st.renewal.registration(uint32(sh.ID)) != 0 && st.sess.find(sh.ID) == nil {
				shards = append(shards, uint32(sh.ID))
			}
		}
	}
	for _, id := range shards {
		var known *lockv1.KnownEpoch
		if len(since) > 0 && since[0].Shard == id {
			known, since = since[0], since[1:]
		}
		if g := st.sess.find(shard.ID(id)); g != nil && g.state == regLive && !st.routes.Removed(g.shard.ID) {
			if known.GetRegistration() != g.num {
				g.sinceEpoch = 0
			} else if !g.inventoryAgain { // otherwise keep the earlier epoch of the follow-up that is already queued
				g.sinceEpoch = known.GetEpoch()
			}
			st.requestInventory(g)
		} else if st.routes.Shard(shard.ID(id)) != nil {
			st.follow(shard.ID(id)) // requests the inventory after registering
		}
	}
}

// requestInventory reads a registration's inventory for the client. During a migration every session resyncs after each
// renewal, so the read may share a ReadIndex round unless operations wait for it or the TTL is short.
func (st *stream) requestInventory(g *registration) {
	if g.inventoryPending {
		g.inventoryAgain = true
		return
	}
	g.inventoryPending = true
	q := &regRequest{reg: g, handle: st.onInventoryResponse}
	q.Msg.Op = &nodev1.Request_Inventory{Inventory: &nodev1.Inventory{Registration: g.num, SinceEpoch: g.sinceEpoch,
		Batchable: g.state == regLive && st.sess.ttl >= minBatchableTTL}}
	q.start()
}

func (st *stream) onInventoryResponse(q *regRequest, resp *nodev1.Response) {
	if resp.Failure != nil {
		st.onRegistrationFailure(q, resp)
	} else if part := resp.GetInventory(); part != nil {
		st.forwardInventory(q.reg, part)
	}
}

func (st *stream) forwardInventory(g *registration, part *lockv1.InventoryEvent) {
	part.Shard, part.Registration = uint32(g.shard.ID), g.num
	st.emit(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Inventory{Inventory: part}})
	st.followAll(part.MovedToShards)
	if part.More {
		return
	}
	again := g.inventoryAgain
	g.inventoryPending, g.inventoryAgain = false, false
	if g.state == regSyncing {
		st.activate(g)
	}
	if again && g.state == regLive {
		st.requestInventory(g)
	}
}

// follow registers the session in the destination of a migration and extends its renewals to that shard. The client
// gets the inventory of a new registration before any other result from it. For an existing registration, the epoch in
// the next renewal ack makes the client resync.
func (st *stream) follow(dest shard.ID) {
	switch sh := st.routes.Shard(dest); {
	case st.dropped, st.routes.Removed(dest):
	case st.closer != nil:
		if !slices.Contains(st.closer.destinations, dest) {
			st.closer.destinations = append(st.closer.destinations, dest)
		}
	case sh == nil:
		st.awaitShard(dest)
	default:
		g := st.sess.findOrAdd(sh)
		g.migrationDest = true
		st.invalidateIfIdle(g)
		st.register(g)
		if st.now() >= g.renewUntil { // the migrated lease is already running, so do not wait for the next renewal
			st.renewal.include(uint32(dest))
			st.table.renewals.schedule(st)
		}
		g.renewUntil = st.now() + st.sess.ttl
	}
}

func (st *stream) followAll(destinations []uint32) {
	for _, id := range destinations {
		st.follow(shard.ID(id))
	}
}

// awaitShard requests a map that includes a migration's destination, and follows the migration afterwards.
func (st *stream) awaitShard(dest shard.ID) {
	st.out.WantMap = true
	if w := route.Rerouter(pendingFollow{st, dest}); !slices.Contains(st.routes.Unrouted, w) {
		st.routes.AwaitMap(w)
	}
}

// pendingFollow is a migration whose destination shard is not in the gateway's map yet.
type pendingFollow struct {
	stream *stream
	dest   shard.ID
}

func (f pendingFollow) Reroute() {
	if f.stream.closer != nil {
		f.stream.closer.advance()
	} else {
		f.stream.follow(f.dest)
	}
}

// movedToShards returns the shards that, according to resp, may have holds or waits of an ended registration.
func movedToShards(resp *nodev1.Response) []uint32 {
	if reason.Of(resp.Failure) == reason.Moved {
		return []uint32{resp.MovedTo}
	}
	return resp.GetClose().GetMovedToShards()
}
