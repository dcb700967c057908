package core

import (
	"cmp"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// reconnectGrace is how long a sweep waits for disconnected shards. Waiting uses up the leases that it has renewed.
const reconnectGrace = 500 * time.Millisecond

type sweepMode uint8

const (
	readOnly sweepMode = iota
	renewAlways
	// renewUnlessHolding reads first, and renews in a second pass if the session holds only the named holds. The
	// gateway uses it on behalf of a client that may be frozen.
	renewUnlessHolding
)

// sweep probes a unary session's home and every shard that may have its holds. See docs/design/unary-sessions.md.
type sweep struct {
	c     *Core
	sess  *session
	mode  sweepMode
	named []*lockv1.HoldRef
	// done, if set, is called once, when all required responses have arrived or the sweep has timed out.
	done    func(now Time, out *Output)
	timeout timer
	rpcs    []*rpc
	sweepPass
}

// sweepPass is the progress of one pass of a sweep.
type sweepPass struct {
	started  Time
	required int  // responses that are still awaited
	failed   bool // a required request was rejected
	finished bool

	shards     map[shard.ID]*nodev1.ProbeResult // of the required probes
	holds      []*nodev1.ProbeResult            // by index in named; nil without a response
	migrations []migration                      // already followed
	updates    []*nodev1.LinkUpdate             // not sent yet
}

type migration struct {
	from, to     shard.ID
	registration uint64
	frozen       bool
}

func fromMillis(ms uint64) Time { return Time(ms) * time.Millisecond }

func (w *sweep) start(now Time, out *Output) {
	s := w.sess
	w.sweepPass = sweepPass{started: now, shards: map[shard.ID]*nodev1.ProbeResult{},
		holds: make([]*nodev1.ProbeResult, len(w.named))}
	// The timeout also bounds how long a retried probe can extend the lease of a dead client (G6).
	deadline := now + min(max(s.ttl/3, time.Second), DefaultCall-time.Second)
	w.c.timers.set(&w.timeout, now+min(s.ttl/4, reconnectGrace))
	w.timeout.fire = func(now Time, out *Output) {
		mayRespond := func(r *rpc) bool { return r.pending() && (r.shard == nil || w.c.connected(r.shard)) }
		if now < deadline && slices.ContainsFunc(w.rpcs, mayRespond) {
			w.c.timers.set(&w.timeout, deadline)
			return
		}
		w.flush(now, out)
		w.stop()
		w.finish(now, out)
	}
	w.probe(s.home.Shard, now, out, w.homeProbed)
	for i, h := range w.named {
		q := probeRequest(&nodev1.Probe{SessionId: s.id[:], Renew: w.renews(), Name: h.Name, Token: h.Token})
		done := w.require(func(resp *nodev1.Response, _ Time, _ *Output) { w.holds[i] = resp.GetProbe() })
		w.rpcs = append(w.rpcs, w.c.startRoutedRPC(h.Name, q, now, out, done))
	}
}

func (w *sweep) renews() bool { return w.mode == renewAlways && w.sess.over == nil }

// complete reports whether every required request succeeded.
func (w *sweep) complete() bool { return w.required == 0 && !w.failed }

func (w *sweep) send(to shard.ID, q *nodev1.Request, now Time, out *Output, done rpcDone) {
	w.rpcs = append(w.rpcs, w.c.startRPC(to, q, now, out, done))
}

func ignoreResponse(*nodev1.Response, Time, *Output) {}

// require makes the sweep wait for one more response, and passes it to succeeded unless it is a failure.
func (w *sweep) require(succeeded rpcDone) rpcDone {
	w.required++
	return func(resp *nodev1.Response, now Time, out *Output) {
		if resp.Failure == nil {
			succeeded(resp, now, out)
		} else {
			w.failed = true
		}
		if w.required--; w.required == 0 {
			w.flush(now, out)
		}
		if w.required == 0 {
			w.finish(now, out)
		}
	}
}

// probe sends a required probe and follows the migrations that it reports.
func (w *sweep) probe(id shard.ID, now Time, out *Output, then func(*nodev1.ProbeResult, Time, *Output)) {
	s := w.sess
	q := probeRequest(&nodev1.Probe{SessionId: s.id[:], Renew: w.renews(), LossesAfter: s.losses.cursor(id)})
	w.send(id, q, now, out, w.require(func(resp *nodev1.Response, now Time, out *Output) {
		p := resp.GetProbe()
		w.shards[id] = p
		s.losses.add(id, p)
		if e := p.GetEnded(); isFinalEnd(e.GetReason()) {
			s.over = overBecause(e.Reason, e.Actor, e.Comment)
		}
		then(p, now, out)
		registration := cmp.Or(p.GetRegistration(), p.GetEnded().GetRegistration())
		for i, to := range slices.Concat(p.GetMovedTo(), p.GetFrozenTo()) {
			w.follow(migration{id, shardID(to), registration, i >= len(p.MovedTo)}, now, out)
		}
	}))
}

func (w *sweep) homeProbed(p *nodev1.ProbeResult, now Time, out *Output) {
	s := w.sess
	if e := p.GetEnded(); p.GetRegistration() != s.home.Registration {
		s.over = overBecause(e.GetReason(), e.GetActor(), e.GetComment())
	}
	for _, l := range p.GetLinks() {
		switch id := shardID(l.Shard); {
		case id == s.home.Shard:
		case l.Active:
			w.probe(id, now, out, func(p *nodev1.ProbeResult, now Time, _ *Output) {
				if p.GetHolds()+p.GetWaits() == 0 && len(p.GetFrozenTo()) == 0 && !s.losses.due(id, now-s.ttl) {
					w.updates = append(w.updates, changeLink(l, nodev1.LinkOp_LINK_OP_DEACTIVATE))
				}
			})
		case w.renews():
			w.renewIdle(l, now, out)
		}
	}
}

func changeLink(l *nodev1.Link, op nodev1.LinkOp) *nodev1.LinkUpdate {
	return &nodev1.LinkUpdate{Shard: l.Shard, Op: op, Version: l.Version}
}

// renewIdle renews the registration behind an idle link without waiting for it.
func (w *sweep) renewIdle(l *nodev1.Link, now Time, out *Output) {
	s := w.sess
	q := probeRequest(&nodev1.Probe{SessionId: s.id[:], Renew: true})
	w.send(shardID(l.Shard), q, now, out, func(resp *nodev1.Response, now Time, out *Output) {
		if p := resp.GetProbe(); p != nil && p.Registration == 0 && l.Old {
			w.send(s.home.Shard, s.linkRequest(changeLink(l, nodev1.LinkOp_LINK_OP_REMOVE)), now, out, ignoreResponse)
		}
	})
}

// follow extends the sweep to the destination of a migration.
func (w *sweep) follow(m migration, now Time, out *Output) {
	if slices.Contains(w.migrations, m) || mutantIgnoredMigration {
		return
	}
	w.migrations = append(w.migrations, m)
	w.updates = append(w.updates, &nodev1.LinkUpdate{Shard: uint32(m.to), Op: nodev1.LinkOp_LINK_OP_ACTIVATE})
	if w.shards[m.to].GetRegistration() != 0 {
		return // imported holds join this registration and get its deadline
	}
	w.probe(m.to, now, out, func(p *nodev1.ProbeResult, now Time, out *Output) {
		if s := w.sess; m.frozen && p.GetRegistration() == 0 && w.renews() {
			// The frozen holds carry their old deadline. Only a registration that awaits them can extend it.
			registered := w.require(func(_ *nodev1.Response, now Time, out *Output) {
				w.probe(m.to, now, out, func(p *nodev1.ProbeResult, _ Time, _ *Output) {
					w.failed = w.failed || p.GetRegistration() == 0
				})
			})
			w.send(m.to, followRequest(s.id, s.client, s.ttl), now, out, registered)
		}
	})
}

// flush sends all link updates in one command, so that a source is never idle before its destinations are active.
func (w *sweep) flush(now Time, out *Output) {
	if s := w.sess; len(w.updates) > 0 && s.over == nil {
		w.send(s.home.Shard, s.linkRequest(w.updates...), now, out, w.require(ignoreResponse))
	}
	w.updates = nil
}

func (w *sweep) finish(now Time, out *Output) {
	if w.finished {
		return
	}
	if w.mode == renewUnlessHolding && w.sess.over == nil && (w.holdsOnlyNamed() || mutantWaitRenewsHolds) {
		w.mode = renewAlways
		w.start(now, out)
		return
	}
	w.finished = true
	if w.done != nil {
		w.done(now, out)
	}
	w.detach()
}

// holdsOnlyNamed ignores the linked shards that did not respond: a renewal would not reach their holds either.
func (w *sweep) holdsOnlyNamed() bool {
	holds := uint64(0)
	for _, p := range w.shards {
		holds += p.GetHolds()
	}
	return len(w.shards) > 0 && holds <= uint64(len(w.named))
}

// detach lets the sweep, which may be nil, run on without a caller until its timeout or the next detach.
func (w *sweep) detach() {
	if w == nil {
		return
	}
	w.done = nil
	old := w.sess.detached
	switch {
	case !slices.ContainsFunc(w.rpcs, (*rpc).pending):
		w.stop()
	case old != w:
		if old != nil {
			old.stop()
		}
		w.sess.detached = w
	}
}

func (w *sweep) stop() {
	w.c.timers.stop(&w.timeout)
	for _, r := range w.rpcs {
		r.stop(w.c)
	}
	w.rpcs = nil
	if w.sess.detached == w {
		w.sess.detached = nil
	}
}
