package core

import (
	"cmp"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// This file forwards the renewals of stream sessions. The gateway splits a client's RenewOp into one Renew
// message per leader node, and merges the shards' acks for the client. See
// docs/internals/stream-leases.md.

const (
	// renewBatchInterval is how long the gateway collects client renewals before it forwards them to the
	// nodes. It is also the lower bound of the timeout for collecting all acks of one renewal.
	renewBatchInterval = 25 * time.Millisecond
	// renewRetryInterval is the minimum delay before an unacknowledged renewal is resent to the same leader, which
	// itself batches renewals for up to 200 ms.
	renewRetryInterval = 400 * time.Millisecond
	// maxUnknownShards is how many more entries a RenewOp may have than this gateway's map has shards.
	maxUnknownShards = 4096
	// listCacheTTL is how long after its last use the gateway assumes that a node still caches a session's
	// list of registrations; see nodeLists.
	listCacheTTL = 20 * time.Second
	// maxAckDelay bounds the wait for the remaining acknowledgements of a renewal.
	// The ReadIndex rounds of different nodes are up to 200 ms apart.
	maxAckDelay = 300 * time.Millisecond
)

// renewal is the newest RenewOp of a stream and the progress of its forwarding.
type renewal struct {
	number  uint64
	arrived Time
	listed  []*lockv1.KnownEpoch // the registrations that the client listed, sorted by shard
	pending []renewTarget        // not acknowledged yet, sorted by shard
	lists   []nodeLists
	queued  bool // the stream is in renewals.streams
	// reported has the shards that UnreachableEvents have named since the renewal with the number reportedFor.
	reported    map[uint32]bool
	reportedFor uint64
	// reportDue is set if an operation of the current frame waits for a shard that is cut off.
	reportDue bool
	// needsTargets is set until computeTargets has filled h.pending for this renewal.
	needsTargets bool
	nextCompute  Time // until then, new renewals leave computeTargets to the batch timer
	// deferredUntil is set while the client exceeds its quota. Until then, newer renewals only replace this one.
	deferredUntil Time
	nextScan      Time // when h.pending is next checked for timeouts
	// routeVersion is the routing version at the last check of h.pending. A new version, as after a leader
	// change, triggers a check before nextScan.
	routeVersion uint64

	acks    *lockv1.RenewedEvent // not sent to the client yet
	acksDue timer.Timer
	// gatherUntil limits the extra delay of acknowledgements under load. Until then, the last fully acknowledged
	// renewal leaves the client over half of its lease, so no hold becomes suspect.
	gatherUntil Time
	lastAcks    []*lockv1.RenewAck // of the previous RenewedEvent, unless they have details
}

// renewTarget is one shard in which a renewal must be acknowledged.
type renewTarget struct {
	*lockv1.KnownEpoch
	// node and term describe the last attempt; node is 0 if one is due.
	node, term uint64
	sentAt     Time
	retries    int
	acked      bool
}

// nodeLists tracks the lists of one session's registrations that were sent to one node. The node caches each
// list under an ID, so a renewal with an unchanged list carries only that ID.
type nodeLists struct {
	node        uint64
	sentAt      Time
	cached      *nodev1.Renew // the last list sent in full
	abbreviated *nodev1.Renew // the last list for which only the ID was sent
}

func sameEntry(a, b *lockv1.KnownEpoch) bool {
	return a.Shard == b.Shard && a.Registration == b.Registration && a.Epoch == b.Epoch && a.Checksum == b.Checksum
}

// setListed stores the registrations that the client listed. It strips unknown protobuf fields, because the
// entries are forwarded on node streams that all clients share.
func (h *renewal) setListed(known []*lockv1.KnownEpoch) {
	for _, k := range known {
		k.ProtoReflect().SetUnknown(nil)
	}
	known = slices.Clone(known)
	slices.SortStableFunc(known, func(a, b *lockv1.KnownEpoch) int { return cmp.Compare(a.Shard, b.Shard) })
	h.listed = slices.CompactFunc(known, func(a, b *lockv1.KnownEpoch) bool { return a.Shard == b.Shard })
}

// registration returns the registration that the client lists for a shard, or 0.
func (h *renewal) registration(shard uint32) uint64 {
	i, ok := slices.BinarySearchFunc(h.listed, shard, func(k *lockv1.KnownEpoch, s uint32) int {
		return cmp.Compare(k.Shard, s)
	})
	if !ok {
		return 0
	}
	return h.listed[i].Registration
}

func (h *renewal) index(shard uint32) (int, bool) {
	return slices.BinarySearchFunc(h.pending, shard, func(t renewTarget, s uint32) int {
		return cmp.Compare(t.Shard, s)
	})
}

// include extends the renewal to a shard that the client did not list, but in which the session may hold or
// wait.
func (h *renewal) include(shard uint32) {
	if i, ok := h.index(shard); !ok && h.registration(shard) == 0 {
		h.pending = slices.Insert(h.pending, i, renewTarget{KnownEpoch: &lockv1.KnownEpoch{Shard: shard}})
	}
}

// registered is called when a Register completes. It schedules the shard's renewal to be resent, because the
// last attempt may have arrived before the registration existed.
func (h *renewal) registered(shard uint32, registration uint64) {
	if i, ok := h.index(shard); ok && h.pending[i].Registration != registration {
		h.pending[i].node, h.nextScan = 0, 0
	}
}

// remove stops waiting for a shard's acknowledgement.
func (h *renewal) remove(shard uint32) {
	if i, ok := h.index(shard); ok {
		h.pending = slices.Delete(h.pending, i, i+1)
	}
}

func (h *renewal) stop() { h.pending, h.needsTargets = nil, false }

func (h *renewal) listsOf(node uint64) *nodeLists {
	for i := range h.lists {
		if h.lists[i].node == node {
			return &h.lists[i]
		}
	}
	h.lists = append(h.lists, nodeLists{node: node})
	return &h.lists[len(h.lists)-1]
}

// expand returns the acknowledgements in a node's response, including those encoded as bits of r.Unchanged.
func (h *renewal) expand(node uint64, r *nodev1.Renewed) []*lockv1.RenewAck {
	acks := r.Acks
	list := h.listsOf(node).abbreviated
	if list == nil || list.ListId != r.ListId || len(r.Unchanged) != (len(list.Known)+7)/8 {
		return acks
	}
	for i, k := range list.Known {
		if r.Unchanged[i/8]&(1<<(i%8)) != 0 {
			acks = append(acks, &lockv1.RenewAck{Shard: k.Shard, Registration: k.Registration, Epoch: k.Epoch})
		}
	}
	return acks
}

// takeAcks returns and clears the batched acknowledgements. If they equal those of the previous event, the
// returned event omits them and sets Unchanged.
func (h *renewal) takeAcks() *lockv1.RenewedEvent {
	e, last := h.acks, h.lastAcks
	slices.SortStableFunc(e.Acks, func(a, b *lockv1.RenewAck) int { return cmp.Compare(a.Shard, b.Shard) })
	h.acks, h.lastAcks = nil, nil
	if slices.ContainsFunc(e.Acks, func(c *lockv1.RenewAck) bool {
		return len(c.Events) > 0 || c.EventsDropped || c.ChecksumDiff != 0
	}) {
		return e // details are never omitted, and no account is charged for keeping them
	}
	h.lastAcks = e.Acks
	if len(last) > 0 && slices.EqualFunc(e.Acks, last, func(a, b *lockv1.RenewAck) bool {
		return a.Shard == b.Shard && a.Registration == b.Registration && a.Epoch == b.Epoch
	}) {
		e.Acks, e.Unchanged = nil, true
	}
	return e
}

// renewals forwards the renewals of all streams in batches.
type renewals struct {
	*env
	streams  []*stream // streams whose renewal still awaits acks
	timer    timer.Timer
	lastList uint64
	// keepAlives counts the unary renewals in progress.
	keepAlives int
	// slowest is the highest recent latency of a node's response to a renewal, observed at slowestAt.
	slowest, slowestAt Time
}

// receive replaces the stream's renewal with a newer one from the client.
func (b *renewals) receive(st *stream, r *lockv1.RenewOp, overQuota bool) {
	h := &st.renewal
	if limit := len(b.routes.Shards) + maxUnknownShards; len(r.Known) > limit {
		st.end(LimitReached("renew_entries", limit))
		return
	}
	if !r.Unchanged {
		if f := st.recharge(1 + max(len(r.Known)-len(b.routes.Shards), 0)/streamUnitEntries); f != nil {
			st.end(f)
			return
		}
		h.setListed(r.Known)
	}
	for _, t := range h.pending {
		if t.node != 0 {
			h.listsOf(t.node).cached = nil // the node may be silent because it never received the list
		}
	}
	h.number, h.arrived, h.pending, h.needsTargets = r.Number, b.now(), h.pending[:0], true
	if st.waited > st.sess.ttl/3 { // G6. A running client sends another, whose echo shows that it is recent.
		h.stop()
		st.emit(&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Renewed{
			Renewed: &lockv1.RenewedEvent{Number: r.Number, Stale: true}}})
		return
	}
	if !overQuota {
		h.deferredUntil = 0
	} else if h.deferredUntil == 0 {
		h.deferredUntil = b.now() + st.sess.ttl/10
	}
	if !overQuota && b.now() >= h.nextCompute { // otherwise left to the batch timer, so that a flood is cheap
		b.computeTargets(st)
	}
	b.schedule(st)
}

// computeTargets determines the shards that must acknowledge the newest renewal.
func (b *renewals) computeTargets(st *stream) {
	s, h := &st.sess, &st.renewal
	h.pending, h.needsTargets, h.nextCompute = h.pending[:0], false, b.now()+renewBatchInterval
	remote := false
	for _, k := range h.listed {
		h.pending = append(h.pending, renewTarget{KnownEpoch: k})
		if sh := b.routes.Shard(shard.ID(k.Shard)); sh == nil {
			b.out.WantMap = true
		} else {
			remote = remote || !sh.Local
		}
	}
	st.fenceEarlierStreams()
	for _, q := range s.requests.Requests {
		// An outstanding acquire may have created a hold, which needs renewal. An outstanding Register does
		// not, but its shard is included if there is no other. Otherwise a gateway that is cut off from the
		// nodes would acknowledge the renewal itself, and the client would not fail over.
		if q.Msg.GetAcquire() != nil || q.Msg.GetRegister() != nil && len(h.pending) == 0 {
			h.include(uint32(q.Shard.ID))
		}
	}
	for _, g := range s.regs {
		if remote = remote || !g.shard.Local; b.now() < g.renewUntil {
			h.include(uint32(g.shard.ID))
		}
	}
	if len(h.pending) == 0 {
		b.gather(st, h.number, nil)
	} else if remote {
		st.frame() // an empty frame shows the client that the gateway is alive while remote acks are in flight
	}
}

func (b *renewals) schedule(st *stream) {
	h := &st.renewal
	if h.number == 0 || len(h.pending) == 0 && !h.needsTargets {
		return
	}
	if h.nextScan = 0; !h.queued {
		h.queued = true
		b.streams = append(b.streams, st)
		b.routes.AddLoad(st.account, 1)
	}
	b.timers.Within(&b.timer, renewBatchInterval)
}

// fire forwards the renewals that are neither fully acknowledged nor too old (G6).
func (b *renewals) fire() {
	b.streams = slices.DeleteFunc(b.streams, func(st *stream) bool {
		h := &st.renewal
		if h.needsTargets && b.now() < h.deferredUntil {
			return false
		}
		if h.deferredUntil = 0; h.needsTargets {
			b.computeTargets(st)
		}
		if h.queued = len(h.pending) > 0 && b.now()-h.arrived <= st.sess.ttl/3; !h.queued {
			b.routes.AddLoad(st.account, -1)
			st.checkDrained()
		} else if b.now() >= h.nextScan || h.routeVersion != b.routes.Version {
			h.nextScan, h.routeVersion = b.now()+st.ackDelay(), b.routes.Version
			b.forward(st)
			st.reportUnreachable()
		}
		return !h.queued
	})
	if len(b.streams) > 0 {
		b.timers.Within(&b.timer, 2*renewBatchInterval)
	}
}

// forward sends the stream's renewal to the unacknowledged shards, in one Renew message per node. A renewal
// is resent at once after a leader change or reconnect, and otherwise with exponential backoff.
func (b *renewals) forward(st *stream) {
	type record struct {
		node  *route.Node
		known []*lockv1.KnownEpoch
		retry bool
	}
	var records []record
	h := &st.renewal
	for i := range h.pending {
		t := &h.pending[i]
		sh := b.routes.Shard(shard.ID(t.Shard))
		n := sh.LeaderOrVoter(h.number)
		if n == nil {
			continue
		}
		if t.node == n.ID && t.term == sh.Term && t.sentAt >= n.ConnectedAt {
			timeout := n.Timeout(max(renewRetryInterval, min(st.sess.ttl/8, 2*time.Second)))
			if b.retryClock(n)-t.sentAt < timeout<<t.retries {
				continue
			}
			t.retries++
		}
		k := slices.IndexFunc(records, func(r record) bool { return r.node == n })
		if k < 0 {
			k, records = len(records), append(records, record{node: n})
		}
		records[k].known, records[k].retry = append(records[k].known, t.KnownEpoch), records[k].retry || t.retries > 0
		t.node, t.term, t.sentAt = n.ID, sh.Term, b.now()
	}
	for _, r := range records {
		msg := &nodev1.Renew{SessionId: st.sess.id[:], Number: h.number, StreamGen: st.sess.streamGen,
			Account: st.account}
		l := h.listsOf(r.node.ID)
		if !r.retry && l.sentAt > r.node.ConnectedAt && b.now()-l.sentAt < listCacheTTL &&
			slices.EqualFunc(r.known, l.cached.GetKnown(), sameEntry) {
			msg.ListId, l.abbreviated = l.cached.ListId, l.cached
		} else {
			b.lastList++
			msg.ListId, msg.Known, l.cached = b.lastList, r.known, msg
		}
		l.sentAt = b.now()
		o := r.node.Frame()
		o.Renew = append(o.Renew, msg)
	}
}

// retryClock returns the time against which the timeouts of renewals sent to n are measured. With many renewals
// outstanding, a late acknowledgement indicates queueing, which retries would worsen. A renewal then counts as lost
// only once the node has acknowledged a much later one, as in TCP's RACK (RFC 8985).
func (b *renewals) retryClock(n *route.Node) Time {
	if len(b.streams) >= route.MinInFlight {
		return n.RenewedThrough()
	}
	return b.now()
}

// acknowledged handles a node's response to one of the stream's renewals.
func (b *renewals) acknowledged(st *stream, n *route.Node, r *nodev1.Renewed) {
	h := &st.renewal
	acks := h.expand(n.ID, r)
	if r.Number == h.number {
		for _, ack := range acks {
			if i, ok := h.index(ack.Shard); ok {
				h.pending[i].acked = true
				if h.pending[i].node == n.ID {
					b.observe(n, &h.pending[i])
				}
			}
		}
		h.pending = slices.DeleteFunc(h.pending, func(t renewTarget) bool { return t.acked })
		if len(h.pending) == 0 {
			h.gatherUntil = h.arrived + st.sess.ttl*19/40
		}
	}
	if len(acks) > 0 {
		b.gather(st, r.Number, acks)
	}
	for _, ack := range acks {
		st.followAll(ack.Inventory.GetMovedToShards())
	}
}

// observe records the latency of a renewal that n has just acknowledged.
func (b *renewals) observe(n *route.Node, t *renewTarget) {
	now := b.now()
	if t.retries == 0 { // otherwise the acknowledgement may be that of an earlier copy
		n.Renewed(t.sentAt)
	}
	latency := now - t.sentAt
	if latency >= b.slowest || now-b.slowestAt > time.Second {
		b.slowest, b.slowestAt = latency, now
	}
	n.ObserveRenewal(latency, b.loaded())
}

// loaded reports whether the gateway has enough requests or renewals in flight to cause queueing.
func (b *renewals) loaded() bool {
	return b.routes.Busy() || len(b.streams)+b.keepAlives >= route.MinInFlight
}

// ackDelay returns the time within which all acknowledgements of a renewal normally arrive.
func (st *stream) ackDelay() time.Duration { return min(st.sess.ttl/32, maxAckDelay) }

// gather merges the acknowledgements of one renewal into one event.
func (b *renewals) gather(st *stream, number uint64, acks []*lockv1.RenewAck) {
	h := &st.renewal
	if h.acks != nil && h.acks.Number != number {
		st.frame()
	}
	if h.acks == nil {
		h.acks = &lockv1.RenewedEvent{Number: number}
		// Under load the nodes' responses are further apart, and a frame for each would add to the load.
		// Even late acks are merged briefly, unless the lease may be in its last quarter.
		now := b.now()
		due := max(now+renewBatchInterval, min(now+min(b.slowest/4, 2*st.ackDelay()), h.gatherUntil+st.sess.ttl/4))
		if number == h.number {
			due = max(due, h.arrived+st.ackDelay(), min(h.arrived+3*(renewBatchInterval+b.slowest), h.gatherUntil))
		}
		b.timers.Set(&h.acksDue, due)
	}
	h.acks.Acks = append(h.acks.Acks, acks...)
	// After an ack with dropped events, a migrating hold may need further round trips within its lease.
	if len(h.pending) == 0 || slices.ContainsFunc(acks, (*lockv1.RenewAck).GetEventsDropped) {
		b.timers.Stop(&h.acksDue)
		st.frame()
	}
}
