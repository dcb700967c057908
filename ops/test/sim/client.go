package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/shard"
)

// Client is a simulated application process that uses the SDK. Do not start operations on a paused or killed
// client.
type Client struct {
	w     *World
	p     *proc
	Index int // identifies the client in the history; never reused
	// gws are the client's endpoints: the gateways of its region.
	gws []*gateway
	// Session is the current stream session. It is nil between Close and the next Open.
	Session      *Session
	sessions     int
	openSessions []*Session // stream sessions that have not ended
	unarySession *unarySession
	dead         bool
	describing   bool // see describeUntilAnswered
	scripted     bool // does not run the random workload
	reserved     bool // in use by a scripted multi-step fault (fault_composite.go)
}

// Session is a stream session. It drives sdk/core on virtual time, in place of package sdk.
type Session struct {
	c       *Client
	w       *World
	Name    string // also the client name reported to the service
	id      shard.SessionID
	inc     uint64
	core    *core.Session
	out     core.Output
	streams map[core.StreamID]*clientStream
	cur     *clientStream
	left    *proc // the gateway of the previous stream
	leftAt  Time
	grants  map[core.ID]*Grant
	list    []*Grant // unfinished acquires, in request order
	leases  map[core.Registration]*renewedLease
	// openAcquires has the acquires that the service has not reported as completed, by seq.
	openAcquires map[uint64]*ledgerEntry
	resent       map[uint64]bool
	// waits maps the seq of each queued acquire to the registration in which it waits.
	waits        map[uint64]core.Registration
	checkedBelow uint64 // the first incomplete seq at the last checkAbandonedWaits
	wakeAt       Time
	flushing     bool
	closed       bool
	closeCall    uint64
	received     map[heldToken]bool       // the grants that have reached the application
	fastCalls    map[uint64]func(ok bool) // by FastOp.id
}

// renewedLease is the deadline, on the client's clock, to which renewals have extended the holds of one
// registration.
type renewedLease struct {
	deadline Time
	// lapsedBelow bounds the seqs that may have been waiting when a renewal was acknowledged only after the deadline.
	lapsedBelow uint64
}

type clientStream struct {
	s       *Session
	c       *conn
	id      core.StreamID
	pending []*lockv1.SessionOp
	echo    uint64
}

// Open opens a stream session and makes it the client's current session.
func (c *Client) Open(ttl Time) *Session {
	w := c.w
	c.sessions++
	s := &Session{
		c: c, w: w, inc: c.p.inc, Name: fmt.Sprintf("c%d.%d", c.Index, c.sessions),
		streams: map[core.StreamID]*clientStream{}, grants: map[core.ID]*Grant{},
		leases: map[core.Registration]*renewedLease{}, openAcquires: map[uint64]*ledgerEntry{},
		resent: map[uint64]bool{}, waits: map[uint64]core.Registration{}, fastCalls: map[uint64]func(bool){},
		received: map[heldToken]bool{},
	}
	s.core = core.New(core.Config{
		Client: s.Name, TTL: ttl, DriftPPM: 21_000, Endpoints: len(c.gws),
		First: w.rng.IntN(len(c.gws)), RetryBase: 25 * ms, RetryMax: 2 * second, Rand: w.rng.Uint64,
	}, c.p.local())
	c.Session = s
	c.openSessions = append(c.openSessions, s)
	w.record(history.Event{
		Kind: history.SessionOpened, Client: c.Index, Node: -1, Session: s.Name, TTL: history.Time(ttl),
	})
	s.do(func(now core.Time) { s.core.Tick(now, &s.out) })
	return s
}

func (s *Session) do(step func(now core.Time)) {
	step(s.c.p.local())
	s.dispatch()
}

// dispatch executes the core's output in the same order as package sdk.
func (s *Session) dispatch() {
	w, out := s.w, &s.out
	for _, m := range out.Moves {
		if g := s.grants[m.ID]; g != nil {
			g.grantedUntil, g.lease = m.Deadline, s.leaseOf(m.Registration)
		}
	}
	for _, c := range out.Extensions {
		l := s.leaseOf(c.Registration)
		if l.deadline != 0 && l.deadline <= s.c.p.local() {
			for seq := range s.waits {
				l.lapsedBelow = max(l.lapsedBelow, seq+1)
			}
		}
		l.deadline = c.Deadline
	}
	for i := range out.Results {
		s.handleResult(&out.Results[i])
	}
	if len(out.Extensions) > 0 && len(s.list) <= maxCheckedGrants {
		for _, g := range s.list {
			g.checkLease()
		}
	}
	s.checkAbandonedWaits()
	for _, r := range out.Ended {
		delete(s.leases, r)
	}
	for _, id := range out.Drop {
		if st := s.streams[id]; st != nil {
			st.c.close(st, nil)
			s.forget(st)
		}
	}
	if st := s.streams[out.Stream]; st != nil {
		s.cur = st
		if len(out.Ops) > 0 {
			for _, op := range out.Ops {
				s.trackOp(op)
			}
			st.pending = append(st.pending, out.Ops...)
			s.scheduleFlush()
		}
	}
	for _, d := range out.Dial {
		st := &clientStream{s: s, id: d.Stream}
		s.streams[d.Stream] = st
		st.c = w.dial(sessionConn, s.c.p, s.c.gws[d.Endpoint].p, st)
	}
	if out.Closed && !s.closed {
		s.ended()
	}
	wake := out.Wake
	out.Reset()
	if wake != 0 && !s.closed {
		s.arm(wake)
	}
}

func (s *Session) leaseOf(r core.Registration) *renewedLease {
	c := s.leases[r]
	if c == nil {
		c = &renewedLease{}
		s.leases[r] = c
	}
	return c
}

func (s *Session) forget(st *clientStream) {
	delete(s.streams, st.id)
	if s.cur == st {
		s.cur, s.left, s.leftAt = nil, st.c.b, s.w.now
		for _, entry := range s.openAcquires {
			entry.leftBy = s
		}
	}
}

type sessionWake struct{ *Session }

func (s *Session) arm(local Time) {
	at := s.c.p.at(local)
	if s.wakeAt != 0 && s.wakeAt <= at {
		return
	}
	s.wakeAt = at
	s.w.q.push(at+s.w.upTo(ms/2), sessionWake{s}, s.inc)
}

func (e sessionWake) fire(inc uint64) {
	s := e.Session
	if s.closed || s.c.p.inc != inc || s.wakeAt == 0 || s.w.now < s.wakeAt {
		return
	}
	s.wakeAt = 0
	if s.c.p.paused {
		s.c.p.whenAwake(true, s.tick)
		return
	}
	s.tick()
}

func (s *Session) tick() {
	if !s.closed {
		s.do(func(now core.Time) { s.core.Tick(now, &s.out) })
	}
}

// scheduleFlush sends the pending operations after a short delay, which models the batching of the SDK's
// writer.
func (s *Session) scheduleFlush() {
	if s.flushing {
		return
	}
	s.flushing = true
	s.c.p.later(s.w.upTo(200*us), func() {
		s.flushing = false
		if st := s.cur; st != nil && len(st.pending) > 0 {
			f := &lockv1.SessionRequest{
				EchoMs: st.echo, FirstIncompleteSeq: s.core.FirstIncompleteSeq(), Ops: st.pending,
			}
			st.pending = nil
			if s.w.tracing() {
				s.w.note(s.c.p, fmt.Sprintf("%s stream %d: sends %v", s.Name, st.id, f.Ops))
			}
			if s.w.cfg.Encode {
				f = clone(f)
			}
			st.c.send(st, f)
		}
	})
}

func (st *clientStream) connected(*conn) {
	s := st.s
	if s.streams[st.id] == st { // even if the session has ended, so that the core drops the stream
		s.do(func(now core.Time) { s.core.Connected(now, st.id, &s.out) })
	}
}

func (st *clientStream) received(_ *conn, body any) {
	s := st.s
	if s.streams[st.id] != st || s.closed {
		return
	}
	f := body.(*lockv1.SessionResponse)
	st.echo = max(st.echo, f.ServerTimeMs)
	for _, e := range f.Events {
		s.trackEvent(e)
		s.w.coverEvent(e)
		if e := e.GetFast(); e != nil {
			s.handleFastEvent(e)
		}
		if opened := e.GetOpened(); opened != nil {
			id, _ := s.w.codec.Verify(opened.SessionId)
			s.id = id.Session
		}
	}
	if s.w.tracing() && len(f.Events) > 0 {
		s.w.note(s.c.p, fmt.Sprintf("%s stream %d: receives %v", s.Name, st.id, f.Events))
	}
	s.do(func(now core.Time) { s.core.Frame(now, st.id, f, &s.out) })
}

func (st *clientStream) ended(_ *conn, f *lockv1.Failure) {
	s := st.s
	if s.streams[st.id] != st {
		return
	}
	s.forget(st)
	if f == endOK {
		f = nil
	}
	if !s.closed {
		s.do(func(now core.Time) { s.core.Broken(now, st.id, f, &s.out) })
	}
}

// ended records that the session was closed or rejected.
func (s *Session) ended() {
	s.closed = true
	if s.closeCall != 0 {
		s.w.record(history.Event{
			Kind: history.Return, Client: s.c.Index, Node: -1, Op: history.CloseSession, Call: s.closeCall,
			Outcome: history.OK, Session: s.Name,
		})
	}
	s.w.record(history.Event{Kind: history.SessionOver, Client: s.c.Index, Node: -1, Session: s.Name})
	if i := slices.Index(s.c.openSessions, s); i >= 0 {
		s.c.openSessions = slices.Delete(s.c.openSessions, i, i+1)
	}
	if s.c.Session == s {
		s.c.Session = nil
	}
}

// Close ends the session.
func (s *Session) Close() {
	if s.closed || s.closeCall != 0 {
		return
	}
	s.closeCall = s.w.newCall()
	s.w.record(history.Event{
		Kind: history.Invoke, Client: s.c.Index, Node: -1, Op: history.CloseSession, Call: s.closeCall, Session: s.Name,
	})
	if s.c.Session == s {
		s.c.Session = nil
	}
	s.do(func(now core.Time) { s.core.Close(now, &s.out) })
	s.w.progress.watchCall(s.subject(""), "close", 0, func() bool { return !s.closed })
}

// abandon stops waiting for the response to Close, as the SDK's Session.Close does when its context ends.
func (s *Session) abandon() {
	if !s.closed {
		s.do(func(now core.Time) { s.core.Abandon(now, &s.out) })
	}
}

// Kill terminates the process permanently. If hostDown is set, its host fails too, so peers receive no
// connection resets.
func (c *Client) Kill(hostDown bool) {
	if c.dead {
		return
	}
	c.w.note(c.p, "killed")
	for _, s := range c.openSessions {
		for _, g := range s.list {
			g.endBelief()
		}
	}
	if c.unarySession != nil {
		c.unarySession.killed()
	}
	name := ""
	if c.Session != nil {
		name = c.Session.Name
	}
	c.dead = true
	c.p.exit(hostDown)
	c.w.record(history.Event{Kind: history.ClientDied, Client: c.Index, Node: -1, Session: name})
	for _, s := range c.openSessions {
		s.closed = true
	}
	c.openSessions, c.Session = nil, nil
}

// Pause and Resume stop and continue the client's process, like SIGSTOP and SIGCONT.
func (c *Client) Pause()  { c.p.pause(false) }
func (c *Client) Resume() { c.p.resume() }

// maxCheckedGrants exempts the large sessions of the scale scenarios from checkLease, which visits every shard for
// each grant and renewal.
const maxCheckedGrants = 64

func (g *Grant) checkLease() {
	if p := g.s.c.p; g.actsAsHolder && g.s.inc == p.inc && g.deadline() > p.local() {
		g.s.w.checkLease(g.s.id, g.Req.Name, g.Token, g.deadline()-p.local())
	}
}
