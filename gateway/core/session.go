package core

import (
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// session is one session as this gateway uses it: by a stream, or by unary
// calls (stream nil, attachment 0). The two never share registrations' state,
// since what they send carries different attachments.
type session struct {
	id                 shard.SessionID
	ttl                time.Duration
	client             string
	attachment         uint64
	stream             *stream
	firstIncompleteSeq uint64
	regs               []*reg // in order of shard
	reqs               []*request

	// Unary only.
	calls []*call // those that wait for something of this session
	idle  timer
	unaryState
}

type regState uint8

const (
	regNone        regState = iota
	regRegistering          // Register is out
	regListing              // Inventory of a migration destination is in flight; operations wait for it
	regLive
	regClosing // CloseRegistration is out
	regEnded
)

// reg is a session's presence in one shard.
type reg struct {
	sess  *session
	shard *shardState
	state regState
	num   uint64
	queue []*op
	held  []*nodev1.Push // pushes that came before the inventory
	// came: something that the session had in another shard is here, or will be.
	came bool
	// renewUntil: until then heartbeats include this migration destination, even if the client does not list it.
	renewUntil Time
	usedAt     Time // when the last command was sent
	// listing: an inventory is asked for; relist: once more after that. So a
	// client has one list per shard on the way, however often it asks.
	listing, relist bool
	since           uint64 // the epoch after which the next inventory must report changes; 0: list everything
}

func (s *session) index(id shard.ID) (int, bool) {
	return slices.BinarySearchFunc(s.regs, id, func(g *reg, id shard.ID) int { return int(g.shard.id) - int(id) })
}

func (s *session) find(id shard.ID) *reg {
	if i, ok := s.index(id); ok {
		return s.regs[i]
	}
	return nil
}

// at returns the registration record for a shard, making an empty one.
func (s *session) at(sh *shardState) *reg {
	i, ok := s.index(sh.id)
	if !ok {
		s.regs = slices.Insert(s.regs, i, &reg{sess: s, shard: sh})
	}
	return s.regs[i]
}

func (s *session) remove(g *reg) {
	if i, ok := s.index(g.shard.id); ok && s.regs[i] == g {
		s.regs = slices.Delete(s.regs, i, i+1)
	}
}

// invalidateIfIdle makes the next use of a long unused registration repeat Register.
// The shard may have removed it, and only listed registrations are sure to learn that.
func (g *reg) invalidateIfIdle(now Time) {
	st := g.sess.stream
	if st != nil && g.state == regLive && now-g.usedAt > shard.LeaveAfter/2 && !g.listing &&
		st.heartbeat.registration(uint32(g.shard.id)) != g.num {
		g.state, g.num, g.since = regNone, 0, 0
	}
}

// register begins a registration unless one is under way (G4).
func (c *Core) register(g *reg, now Time, out *Output) {
	if g.state != regNone {
		return
	}
	g.state, g.usedAt = regRegistering, now
	st := g.sess.stream
	listed := st != nil && (st.state == streamClosing || st.heartbeat.registration(uint32(g.shard.id)) != 0)
	r := &request{owner: &regRequest{g}, sess: g.sess}
	r.pb.Op = &nodev1.Request_Register{Register: &nodev1.Register{SessionId: g.sess.id[:], Client: g.sess.client,
		TtlMs: uint64(g.sess.ttl / time.Millisecond), StreamGen: g.sess.attachment,
		HasState: listed || g.came || slices.ContainsFunc(g.queue, (*op).hasSomething)}}
	c.start(g.shard, r, now, out)
}

// list reads the registration's inventory for the client. Where something waits for it,
// or the lease is short, it is read at once; else it may share a confirmation with others,
// since while names move every session asks for lists with every heartbeat.
func (c *Core) list(g *reg, now Time, out *Output) {
	if g.listing {
		g.relist = true
		return
	}
	g.listing = true
	r := &request{owner: &regRequest{g}, sess: g.sess}
	r.pb.Op = &nodev1.Request_Inventory{Inventory: &nodev1.Inventory{Registration: g.num, SinceEpoch: g.since,
		Batchable: g.state == regLive && g.sess.stream != nil && g.sess.ttl >= patientTTL}}
	c.start(g.shard, r, now, out)
}

// regRequest owns Register and Inventory of one registration.
type regRequest struct{ g *reg }

func (q *regRequest) again(c *Core, now Time, out *Output) {}

func (q *regRequest) answered(c *Core, r *request, resp *nodev1.Response, now Time, out *Output) {
	g := q.g
	if g.state == regEnded {
		return
	}
	if f := resp.Failure; f != nil {
		c.regRejected(g, r, resp, now, out)
		return
	}
	switch {
	case resp.GetRegister() != nil:
		a := resp.GetRegister()
		if g.state != regRegistering {
			return
		}
		g.num = a.Registration
		if a.StreamGen > g.sess.attachment && g.sess.stream != nil {
			c.endStream(g.sess.stream, superseded(), now, out)
			return
		}
		c.regOpen(g, now, out)
	case resp.GetInventory() != nil:
		inv := resp.GetInventory()
		inv.Shard, inv.Registration = uint32(g.shard.id), g.num
		if st := g.sess.stream; st != nil {
			st.emit(c, now, out, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Inventory{Inventory: inv}})
		}
		c.followAll(g.sess, inv.MovedToShards, now, out)
		if inv.More {
			return
		}
		again := g.relist
		g.listing, g.relist = false, false
		if g.state == regListing {
			c.regLiveNow(g, now, out)
		}
		if again && g.state == regLive {
			c.list(g, now, out)
		}
	}
}

// regOpen: the attachment is in force. At a migration destination the client gets
// the inventory first.
func (c *Core) regOpen(g *reg, now Time, out *Output) {
	st := g.sess.stream
	if st != nil && st.state == streamClosing {
		g.state = regLive
		c.closeStep(st, now, out)
		return
	}
	if st != nil && g.came {
		g.state = regListing
		c.list(g, now, out)
		return
	}
	c.regLiveNow(g, now, out)
}

func (c *Core) regLiveNow(g *reg, now Time, out *Output) {
	g.state = regLive
	held := g.held
	g.held = nil
	if st := g.sess.stream; st != nil {
		c.settle(st)
		for _, p := range held {
			st.pushed(c, p, now, out)
		}
		if g.state != regLive {
			return
		}
	}
	queue := g.queue
	g.queue = nil
	for _, o := range queue {
		if !o.over {
			c.sendOp(o, now, out)
		}
	}
	if g.sess.stream != nil {
		g.sess.stream.heartbeat.registered(uint32(g.shard.id), g.num)
	}
}

// regRejected: Register or Inventory was rejected for good.
func (c *Core) regRejected(g *reg, r *request, resp *nodev1.Response, now Time, out *Output) {
	st, f := g.sess.stream, resp.Failure
	switch {
	case isOldStreamGen(f) && st != nil:
		c.endStream(st, superseded(), now, out)
	case isRegistrationGone(f) && r.pb.GetRegister() == nil:
		if g.num != 0 {
			c.endRegistration(g, &lockv1.RegistrationEndedEvent{MovedToShards: elsewhere(resp)}, now, out)
		}
	case r.pb.GetInventory() != nil && g.state == regLive:
		// An inventory for comparison: the client will ask again.
		g.listing, g.relist = false, false
	default:
		// No registration: everything queued behind it is rejected likewise. Where only
		// new work is rejected, the rest asks for one of its own.
		g.state = regEnded
		g.sess.remove(g)
		queue := g.queue
		g.queue = nil // the end of a unary call takes its operations out of it
		onlyNew := isNotAdmitted(f) && r.pb.GetRegister() != nil && !r.pb.GetRegister().HasState
		for _, o := range queue {
			switch {
			case o.over:
			case onlyNew && o.hasSomething():
				c.submit(o, now, out)
			default:
				c.opRejected(o, f, now, out)
			}
		}
		if onlyNew && g.came {
			c.follow(g.sess, g.shard.id, now, out)
		}
		if st != nil && st.state == streamClosing {
			c.closeStep(st, now, out)
		}
	}
}

// endRegistration: the registration is not live any more. Its acquires end;
// what comes next registers anew. why is nil if the reason is not known. If it says
// that something lives on elsewhere, each acquire's own answer tells whether it does.
func (c *Core) endRegistration(g *reg, why *lockv1.RegistrationEndedEvent, now Time, out *Output) {
	if g.state == regEnded || g.state == regNone {
		return
	}
	g.state = regEnded
	s := g.sess
	s.remove(g)
	if st := s.stream; st != nil {
		st.emitEnd(c, &lockv1.RegistrationEndedEvent{Shard: uint32(g.shard.id), Registration: g.num,
			Reason: why.GetReason(), Actor: why.GetActor(), Comment: why.GetComment(), MovedToShards: why.GetMovedToShards()}, now, out)
	}
	livesOn := len(why.GetMovedToShards()) > 0 && !isFinalEnd(why.GetReason())
	// In order of acceptance, so that the client hears it in its own order.
	var ops []*op
	for _, r := range slices.Clone(s.reqs) {
		switch o := r.owner.(type) {
		case *op:
			if o.reg == g && o.num == g.num && !livesOn {
				c.forget(r)
				ops = append(ops, o)
			}
		case *regRequest:
			if o.g == g {
				c.forget(r)
			}
		}
	}
	slices.SortFunc(ops, func(a, b *op) int { return cmp64(a.ord, b.ord) })
	queue := g.queue
	g.queue = nil
	for _, o := range append(ops, queue...) {
		switch {
		case o.over:
		case livesOn:
			c.submit(o, now, out) // it was not sent yet
		default:
			c.opRegistrationGone(o, now, out)
		}
	}
	if livesOn {
		c.followAll(s, why.MovedToShards, now, out)
	}
	if st := s.stream; st != nil && st.state == streamClosing {
		c.closeStep(st, now, out)
	}
}
