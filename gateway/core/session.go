package core

import (
	"cmp"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// session is a stream's view of its session's registrations.
type session struct {
	id                 shard.SessionID
	ttl                time.Duration
	client             string
	account            string
	streamGen          uint64
	firstIncompleteSeq uint64
	regs               []*registration // sorted by shard
	requests           route.Group
}

func (s *session) index(id shard.ID) (int, bool) {
	return slices.BinarySearchFunc(s.regs, id, func(g *registration, id shard.ID) int {
		return cmp.Compare(g.shard.ID, id)
	})
}

// find returns the session's registration in a shard, or nil.
func (s *session) find(id shard.ID) *registration {
	if i, ok := s.index(id); ok {
		return s.regs[i]
	}
	return nil
}

// findOrAdd returns the session's registration in a shard, adding one in state regNone if necessary.
func (s *session) findOrAdd(sh *route.Shard) *registration {
	i, ok := s.index(sh.ID)
	if !ok {
		s.regs = slices.Insert(s.regs, i, &registration{sess: s, shard: sh})
	}
	return s.regs[i]
}

// resolve routes an operation and sets o.reg. It returns false if the operation has to wait for a newer map.
func (s *session) resolve(routes *route.Dispatcher, o *streamOp) bool {
	sh := routes.Resolve(&o.Request)
	if sh != nil && (o.reg == nil || o.reg.state == regEnded || o.reg.shard != sh) {
		o.reg = s.findOrAdd(sh)
	}
	return sh != nil
}

// discard drops the session's requests and cached registrations without contacting any shard.
func (s *session) discard() {
	s.requests.Stop()
	for _, g := range s.regs {
		g.state, g.queue, g.deferredPushes = regEnded, nil, nil
	}
	s.regs = nil
}

type regState uint8

const (
	regNone        regState = iota
	regRegistering          // Register is outstanding
	regSyncing              // the first Inventory of a migration destination is outstanding
	regLive                 // the only state in which new operations are sent
	regClosing              // CloseRegistration is outstanding
	regEnded
)

// registration is the gateway's view of a session's registration in one shard.
type registration struct {
	sess  *session
	shard *route.Shard
	state regState
	num   uint64
	queue []*streamOp // operations waiting for state regLive
	streamRegistration
}

// regRequest is a Register or Inventory request for a registration.
type regRequest struct {
	route.Request
	reg    *registration
	handle func(*regRequest, *nodev1.Response)
}

func (q *regRequest) start() {
	q.Owner, q.Group, q.Msg.Account = q, &q.reg.sess.requests, q.reg.sess.account
	q.reg.shard.Start(&q.Request)
}

func (q *regRequest) OnResponse(resp *nodev1.Response) {
	if q.reg.state != regEnded {
		q.handle(q, resp)
	}
}

// OnAssignment reroutes the queued operations whose lock names the map has assigned to another shard.
func (q *regRequest) OnAssignment(s *route.Shard) {
	q.reg.queue = slices.DeleteFunc(q.reg.queue, func(o *streamOp) bool {
		return !o.done && s.Evict(&o.Request)
	})
}

// fail removes the registration after a permanent failure, and rejects its queued operations. There is one
// exception, for which it returns true: if admission control rejected a Register without HasState, the
// operations that may concern an existing hold or wait are resubmitted, and register again with HasState.
func (q *regRequest) fail(f *lockv1.Failure) (onlyNewWork bool) {
	q.reg.remove()
	onlyNewWork = route.IsNotAdmitted(f) && q.Msg.GetRegister() != nil && !q.Msg.GetRegister().HasState
	q.reg.drainQueue(func(o *streamOp) {
		if onlyNewWork && o.mayHaveState() {
			o.submit()
		} else {
			o.reject(f)
		}
	})
	return onlyNewWork
}

// register sends Register for a registration in state regNone (G4). hasState means that the session may already hold or
// wait in the shard, which must then admit the request even while it rejects new work.
func (g *registration) register(hasState bool, handle func(*regRequest, *nodev1.Response)) {
	g.state = regRegistering
	s, q := g.sess, &regRequest{reg: g, handle: handle}
	q.Msg.Op = &nodev1.Request_Register{Register: &nodev1.Register{
		SessionId: s.id[:], Client: s.client, TtlMs: millis(s.ttl), StreamGen: s.streamGen,
		HasState: hasState || slices.ContainsFunc(g.queue, (*streamOp).mayHaveState),
	}}
	q.start()
}

// drainQueue empties the queue and calls f for each incomplete operation, in order.
func (g *registration) drainQueue(f func(*streamOp)) {
	queue := g.queue
	g.queue = nil // f may modify g.queue
	for _, o := range queue {
		if !o.done {
			f(o)
		}
	}
}

func (g *registration) active() bool { return g.state != regNone && g.state != regEnded }

// remove marks the registration as ended, so that the session's next operation in the shard registers again.
func (g *registration) remove() {
	g.state = regEnded
	if i, ok := g.sess.index(g.shard.ID); ok && g.sess.regs[i] == g {
		g.sess.regs = slices.Delete(g.sess.regs, i, i+1)
	}
}

// end handles the end of the registration in its shard. e is nil if the cause is unknown.
//
// If e shows that holds or waits may survive in other shards, end returns true. Outstanding operations then wait for
// their own responses, which may be redirects, and queued ones are resubmitted. Otherwise all are notified of the end.
func (g *registration) end(e *lockv1.RegistrationEndedEvent) (migrated bool) {
	if !g.active() {
		return false
	}
	g.remove()
	migrated = len(e.GetMovedToShards()) > 0 && !endsSession(e.GetReason())
	var stopped []*streamOp
	for _, r := range slices.Clone(g.sess.requests.Requests) {
		if q, ok := r.Owner.(*regRequest); ok && q.reg == g {
			r.Stop()
		} else if o, ok := r.Owner.(*streamOp); ok && !migrated && o.reg == g && o.regNum == g.num {
			r.Stop()
			stopped = append(stopped, o)
		}
	}
	if migrated {
		g.drainQueue((*streamOp).submit)
		return true
	}
	// The client gets the results in the order of its requests.
	slices.SortFunc(stopped, func(a, b *streamOp) int { return cmp.Compare(a.Seq, b.Seq) })
	g.queue = append(stopped, g.queue...)
	g.drainQueue((*streamOp).onRegistrationEnded)
	return false
}
