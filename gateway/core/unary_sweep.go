package core

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// reconnectGrace is how long a sweep waits for disconnected shards. It is short because the leases already
// renewed in other shards run down in the meantime.
const reconnectGrace = 500 * time.Millisecond

type sweepMode uint8

const (
	readOnly sweepMode = iota
	renewAlways
	// renewUnlessHolding reads first, and renews in a second pass only if the session has no holds besides
	// those in sweep.named. The gateway uses it to renew on behalf of a waiting client, which may have
	// stalled.
	renewUnlessHolding
)

// sweep reads, and optionally renews, a unary session in its root shard and in every shard that may have its
// holds. Each such read is a probe. See docs/internals/unary-sessions.md.
type sweep struct {
	*env
	sess  *unarySession
	mode  sweepMode
	named []*lockv1.HoldRef
	// findOrphans makes the probes list the holds that are not named.
	findOrphans bool
	// waited is subtracted from the renewed leases; see call.waited.
	waited Time
	// done, if set, is called once, when all required responses have arrived or the sweep has timed out.
	done    func()
	timeout timer.Timer
	rpcs    []*route.RPC
	sweepPass
}

// sweepPass is the progress of one pass of a sweep.
type sweepPass struct {
	started  Time
	required int  // responses that are still awaited
	failed   bool // a required request was rejected
	finished bool

	shards     map[shard.ID]*nodev1.ProbeResult // results of the probes that the sweep waits for
	holds      []namedHold                      // parallel to sweep.named
	orphans    []*lockv1.Orphan                 // may include duplicates, and holds that were named in another shard
	linked     map[shard.ID]bool                // active links, also pending ones; nil until the root has responded
	migrations []migration                      // already followed
	updates    []*nodev1.LinkUpdate             // not sent yet
}

// namedHold is the result for a hold that a sweep names.
type namedHold struct {
	state   lockv1.HoldState
	leaseMS uint64 // of the session in the lock's shard
}

type migration struct {
	from, to     shard.ID
	registration uint64
	epoch        uint64
}

func (s *unarySession) newSweep(mode sweepMode, named ...*lockv1.HoldRef) *sweep {
	return &sweep{env: s.env, sess: s, mode: mode, named: named}
}

func (w *sweep) start() {
	s := w.sess
	w.sweepPass = sweepPass{started: w.now(), shards: map[shard.ID]*nodev1.ProbeResult{},
		holds: make([]namedHold, len(w.named))}
	// The timeout also bounds how long a retried probe can extend the lease of a dead client (G6).
	deadline := w.now() + min(max(s.ttl/3, time.Second), callTimeout-time.Second)
	w.timers.After(&w.timeout, min(s.ttl/4, reconnectGrace))
	w.timeout.Fire = func() {
		mayRespond := func(r *route.RPC) bool {
			return r.Pending() && (r.Shard == nil || r.Shard.Connected() && !r.Shard.CutOff())
		}
		if w.now() < deadline && slices.ContainsFunc(w.rpcs, mayRespond) {
			w.timers.Set(&w.timeout, deadline)
			return
		}
		w.flush()
		w.stop()
		w.finish()
	}
	// Named holds do not depend on the root, so their shards are probed at once.
	batches := map[shard.ID][]int{s.root.Shard: nil}
	for i, h := range w.named {
		w.holds[i].state = lockv1.HoldState_HOLD_STATE_UNKNOWN
		if id, ok := w.routes.Owner(h.Name); ok {
			batches[id] = append(batches[id], i)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(batches)) {
		w.probeNamed(id, batches[id], 0, func(p *nodev1.ProbeResult) {
			if id == s.root.Shard {
				w.rootProbed(p, batches)
			}
		})
	}
}

func (w *sweep) renews() bool { return w.mode == renewAlways && w.sess.ended == nil }

// complete reports whether every required request succeeded.
func (w *sweep) complete() bool { return w.required == 0 && !w.failed }

func (w *sweep) send(to shard.ID, q *nodev1.Request, done route.OwnerFunc) {
	w.rpcs = append(w.rpcs, w.sess.call(to, q, done))
}

func ignoreResponse(*nodev1.Response) {}

// require makes the sweep wait for one more response. The returned handler calls onSuccess unless the request
// failed.
func (w *sweep) require(onSuccess route.OwnerFunc) route.OwnerFunc {
	w.required++
	return func(resp *nodev1.Response) {
		if resp.Failure == nil {
			onSuccess(resp)
		} else {
			w.failed = true
		}
		if w.required--; w.required == 0 {
			w.flush()
		}
		if w.required == 0 {
			w.finish()
		}
	}
}

// probe reads the session's state in a shard, and makes the sweep wait for the result. It extends the sweep
// to the migration destinations that the shard reports.
func (w *sweep) probe(id shard.ID, then func(*nodev1.ProbeResult)) { w.probeNamed(id, nil, 0, then) }

// probeNamed is like probe, and also checks a batch of holds, given by their indexes in w.named. The batch has followed
// the given number of redirects.
func (w *sweep) probeNamed(id shard.ID, batch []int, redirects int, then func(*nodev1.ProbeResult)) {
	s, q := w.sess, w.newProbe()
	q.LossesAfter, q.FindOrphans = s.losses.cursor(id), w.findOrphans
	for _, i := range batch {
		q.Holds = append(q.Holds, w.named[i])
	}
	w.send(id, probeRequest(q), w.require(func(resp *nodev1.Response) {
		p := resp.GetProbe()
		w.orphans = append(w.orphans, p.GetOrphans()...)
		w.recordNamed(batch, p, redirects)
		w.shards[id] = p
		s.losses.add(id, p)
		s.resize()
		if e := p.GetEnded(); endsSession(e.GetReason()) {
			s.ended = sessionEndedBy(e.Reason, e.Actor, e.Comment)
		}
		then(p)
		registration := cmp.Or(p.GetRegistration(), p.GetEnded().GetRegistration())
		for _, to := range p.GetMovedTo() {
			w.follow(migration{id, shard.ID(to), registration, p.Epoch})
		}
	}))
}

func (w *sweep) newProbe() *nodev1.Probe {
	return &nodev1.Probe{SessionId: w.sess.id[:], Renew: w.renews(), AgeMs: millis(w.now() - w.started + w.waited)}
}

// recordNamed stores the results for a batch of holds, and asks again for those whose locks have migrated.
func (w *sweep) recordNamed(batch []int, p *nodev1.ProbeResult, redirects int) {
	moved := map[shard.ID][]int{}
	for k, h := range p.GetNamed()[:min(len(p.GetNamed()), len(batch))] {
		w.holds[batch[k]] = namedHold{h.State, p.LeaseMs}
		w.out.WantMap = w.out.WantMap || h.State == lockv1.HoldState_HOLD_STATE_UNKNOWN
		if to := shard.ID(h.MovedTo); to != 0 && redirects < route.MaxRedirects {
			moved[to] = append(moved[to], batch[k])
		}
	}
	for _, to := range slices.Sorted(maps.Keys(moved)) {
		w.probeNamed(to, moved[to], redirects+1, func(*nodev1.ProbeResult) {})
	}
}

// rootProbed probes the linked shards, except those in probed. Those probes preceded the reading of the links, so they
// cannot justify a deactivation.
func (w *sweep) rootProbed(p *nodev1.ProbeResult, probed map[shard.ID][]int) {
	s := w.sess
	w.linked = map[shard.ID]bool{s.root.Shard: true}
	if e := p.GetEnded(); p.GetRegistration() != s.root.Registration {
		s.ended = sessionEndedBy(e.GetReason(), e.GetActor(), e.GetComment())
	}
	for _, l := range p.GetLinks() {
		id := shard.ID(l.Shard)
		w.linked[id] = w.linked[id] || l.Active
		switch _, ok := probed[id]; {
		case ok:
		case l.Active:
			w.probe(id, func(p *nodev1.ProbeResult) {
				if p.GetHolds()+p.GetWaits() == 0 && !s.losses.due(id, w.now()-s.ttl) {
					w.updates = append(w.updates, changeLink(l, nodev1.LinkOp_LINK_OP_DEACTIVATE))
				}
			})
		case w.renews():
			w.renewIdle(l)
		}
	}
}

func changeLink(l *nodev1.Link, op nodev1.LinkOp) *nodev1.LinkUpdate {
	return &nodev1.LinkUpdate{Shard: l.Shard, Op: op, Version: l.Version}
}

// renewIdle renews the session in a linked shard in which the client has no holds or waits. The sweep does
// not wait for the response. An old link to a shard without a registration is removed. If the shard has a hold, which
// may be an orphan, the link is activated so that later sweeps count it.
func (w *sweep) renewIdle(l *nodev1.Link) {
	s := w.sess
	w.send(shard.ID(l.Shard), probeRequest(w.newProbe()), func(resp *nodev1.Response) {
		if p := resp.GetProbe(); p != nil && p.Registration == 0 && l.Old {
			w.send(s.root.Shard, s.linkRequest(changeLink(l, nodev1.LinkOp_LINK_OP_REMOVE)), ignoreResponse)
		} else if p.GetHolds() > 0 {
			w.send(s.root.Shard, s.linkRequest(changeLink(l, nodev1.LinkOp_LINK_OP_ACTIVATE)), ignoreResponse)
		}
	})
}

// follow extends the sweep to the destination of a migration. An earlier probe there does not suffice: it may have
// renewed an empty registration that was dropped before the import.
func (w *sweep) follow(m migration) {
	if slices.Contains(w.migrations, m) {
		return
	}
	w.migrations = append(w.migrations, m)
	w.updates = append(w.updates, &nodev1.LinkUpdate{Shard: uint32(m.to), Op: nodev1.LinkOp_LINK_OP_ACTIVATE})
	w.probe(m.to, func(*nodev1.ProbeResult) {})
}

// flush sends all link updates in one command, so that the link to a migration's source is never deactivated
// before the links to its destinations are active.
func (w *sweep) flush() {
	// A named hold can lead to a shard that no link or record of a migration leads to any more.
	for _, id := range slices.Sorted(maps.Keys(w.shards)) {
		if w.linked != nil && !w.linked[id] && w.shards[id].GetHolds() > 0 {
			w.linked[id] = true
			w.updates = append(w.updates, &nodev1.LinkUpdate{Shard: uint32(id), Op: nodev1.LinkOp_LINK_OP_ACTIVATE})
		}
	}
	if s := w.sess; len(w.updates) > 0 && s.ended == nil {
		w.send(s.root.Shard, s.linkRequest(w.updates...), w.require(ignoreResponse))
	}
	w.updates = nil
}

func (w *sweep) finish() {
	if w.finished {
		return
	}
	if w.mode == renewUnlessHolding && w.sess.ended == nil && w.holdsOnlyNamed() {
		w.mode = renewAlways
		w.start()
		return
	}
	w.finished = true
	if w.done != nil {
		w.done()
	}
	w.detach()
}

// holdsOnlyNamed reports whether the session has no more holds than w.named lists. It ignores shards that did
// not respond, because a renewal would not reach their holds either.
func (w *sweep) holdsOnlyNamed() bool {
	holds := uint64(0)
	for _, p := range w.shards {
		holds += p.GetHolds()
	}
	return len(w.shards) > 0 && holds <= uint64(len(w.named))
}

// detach lets the sweep, which may be nil, continue in the background until it times out or another sweep of
// the session is detached.
func (w *sweep) detach() {
	if w == nil {
		return
	}
	w.done = nil
	old := w.sess.detached
	switch {
	case !slices.ContainsFunc(w.rpcs, (*route.RPC).Pending):
		w.stop()
	case old != w:
		if old != nil {
			old.stop()
		}
		w.sess.detached = w
	}
}

func (w *sweep) stop() {
	w.timers.Stop(&w.timeout)
	for _, r := range w.rpcs {
		r.Stop()
	}
	w.rpcs = nil
	if w.sess.detached == w {
		w.sess.detached = nil
	}
}
