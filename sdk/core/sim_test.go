package core

import (
	"container/heap"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/internal/memservice"
)

// This file simulates several clients and a fake service in virtual time. Client clocks drift by up to 1%,
// links delay, break or silently drop frames, and clients pause for longer than a TTL.

type event struct {
	at  Time
	ord int
	run func()
}

type queue []event

func (q queue) Len() int { return len(q) }
func (q queue) Less(i, j int) bool {
	return q[i].at < q[j].at || q[i].at == q[j].at && q[i].ord < q[j].ord
}
func (q queue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *queue) Push(x any)   { *q = append(*q, x.(event)) }
func (q *queue) Pop() any {
	old := *q
	e := old[len(old)-1]
	*q = old[:len(old)-1]
	return e
}

type sim struct {
	t        *testing.T
	rnd      *rand.Rand
	now      Time
	ord      int
	q        queue
	svc      *memservice.Model
	links    map[uint64]*link
	clients  []*simClient
	noFaults bool // disables faults
	tokens   map[string]uint64
	stats    map[string]int
	forced   map[uint64]bool
	wan      *wanModel // nil for a local network
}

// link is one stream between a client and the service.
type link struct {
	c            *simClient
	id           StreamID
	up, down     bool // whether each direction delivers frames
	upAt, downAt Time // latest delivery times, which keep each direction FIFO
	gone         bool
}

type grantView struct {
	name  string
	token uint64
	reg   Registration
	own   Time
	capAt Time
	state ResultKind
	mode  lockv1.Mode
}

type simClient struct {
	s                 *sim
	name              string
	rate              float64
	core              *Session
	out               Output
	pausedUntil       Time // end of the current process pause
	views             map[ID]*grantView
	leases            map[Registration]Time
	links             map[StreamID]*link
	inbox             []func()
	wakeID            int
	inventoryRequests int
}

func (s *sim) after(d Time, run func()) {
	s.ord++
	heap.Push(&s.q, event{s.now + d, s.ord, run})
}

// tickService ticks the service now and at every interval.
func (s *sim) tickService(interval Time) {
	s.svc.Tick(s.now)
	s.after(interval, func() { s.tickService(interval) })
}

// clock returns the client's local time, which drifts.
func (c *simClient) clock() Time { return Time(float64(c.s.now)*c.rate) + time.Hour }

func (c *simClient) acquire(now Time, req Request) {
	v := &grantView{name: req.Name, mode: req.Mode}
	c.views[c.core.Acquire(now, req, &c.out)] = v
}

func (c *simClient) do(f func(now Time)) {
	if c.pausedUntil > c.s.now {
		c.inbox = append(c.inbox, func() { c.do(f) })
		return
	}
	f(c.clock())
	c.execute()
}

func (c *simClient) unpause() {
	if c.pausedUntil > c.s.now {
		return
	}
	in := c.inbox
	c.inbox = nil
	for _, f := range in {
		f()
	}
	c.tick()
}

func (c *simClient) tick() { c.do(func(now Time) { c.core.Tick(now, &c.out) }) }

func (c *simClient) deadline(v *grantView) Time {
	d := max(v.own, c.leases[v.reg])
	if v.capAt != 0 {
		d = min(d, v.capAt)
	}
	return d
}

func (c *simClient) execute() {
	s, out := c.s, &c.out
	for _, m := range out.Moves {
		if v := c.views[m.ID]; v != nil {
			if m.Deadline < c.deadline(v) {
				s.t.Fatalf("%s: a migration shortened the deadline of acquire %d by %v",
					c.name, m.ID, c.deadline(v)-m.Deadline)
			}
			v.reg, v.own = m.Registration, m.Deadline
			s.stats["moved"]++
		}
	}
	for _, cv := range out.Extensions {
		c.leases[cv.Registration] = cv.Deadline
	}
	for _, r := range out.Results {
		v := c.views[r.ID]
		if v == nil {
			v = &grantView{}
			c.views[r.ID] = v
		}
		switch r.Kind {
		case ResultGranted:
			if v.state == ResultGranted {
				s.t.Fatalf("%s: acquire %d was granted twice", c.name, r.ID)
			}
			v.token, v.reg, v.own, v.capAt = r.Token, r.Registration, r.Deadline, r.MaxHoldAt
		case ResultQueued, ResultRetrying, ResultSuspect:
			s.stats[fmt.Sprint("kind ", r.Kind)]++
			continue
		case ResultLost:
			s.stats[fmt.Sprint("lost ", r.Lost)]++
		case ResultReleased:
			if r.Failure != nil {
				s.stats["release rejected"]++
			}
		}
		v.state = r.Kind
		s.stats[fmt.Sprint("kind ", r.Kind)]++
	}
	for _, id := range out.Drop {
		if l := c.links[id]; l != nil {
			delete(c.links, id)
			l.gone = true
			s.after(s.delay(), func() { s.svc.Hangup(uint64(l.key())) })
		}
	}
	for _, op := range out.Ops {
		if op.GetInventory() != nil {
			c.inventoryRequests++
		}
	}
	if l := c.links[out.Stream]; l != nil && len(out.Ops) > 0 {
		s.sendRequest(l, &lockv1.SessionRequest{
			FirstIncompleteSeq: c.core.FirstIncompleteSeq(), Ops: append([]*lockv1.SessionOp(nil), out.Ops...),
		})
	}
	for _, d := range out.Dial {
		c.dial(d)
	}
	wake := out.Wake
	out.Reset()
	c.wakeID++
	id := c.wakeID
	if wake != 0 {
		d := max(Time(float64(wake-c.clock())/c.rate)+1, 1)
		s.after(d, func() {
			if c.wakeID == id {
				c.tick()
			}
		})
	}
}

func (l *link) key() uint64 {
	for i, c := range l.c.s.clients {
		if c == l.c {
			return uint64(i+1)<<32 | uint64(l.id)
		}
	}
	panic("unknown client")
}

func (s *sim) delay() Time {
	if s.wan != nil {
		return s.wan.delay(s)
	}
	d := time.Duration(s.rnd.IntN(4000)) * time.Microsecond
	if !s.noFaults && s.rnd.IntN(50) == 0 {
		d += time.Duration(s.rnd.IntN(400)) * time.Millisecond
	}
	return d
}

func (c *simClient) dial(d Dial) {
	s := c.s
	l := &link{c: c, id: d.Stream, up: true, down: true}
	c.links[d.Stream] = l
	s.links[l.key()] = l
	s.after(s.wan.dialLatency(s, d), func() {
		if s.wan.isDown(s) {
			return
		}
		if !s.noFaults && s.rnd.IntN(4) == 0 {
			if s.rnd.IntN(2) == 0 {
				return // black hole
			}
			c.do(func(now Time) { c.core.Broken(now, d.Stream, nil, &c.out) })
			return
		}
		c.do(func(now Time) { c.core.Connected(now, d.Stream, &c.out) })
	})
}

// sendRequest delivers a frame to the service, in order.
func (s *sim) sendRequest(l *link, f *lockv1.SessionRequest) {
	f = s.wan.filterRequest(l, f)
	l.upAt = max(l.upAt, s.now+s.delay())
	s.after(l.upAt-s.now, func() {
		if l.up && !l.gone {
			s.svc.Frame(l.key(), f, s.now)
		}
	})
}

// send delivers events to the client, in order.
func (s *sim) send(stream uint64, events ...*lockv1.SessionEvent) {
	l := s.links[stream]
	if l == nil {
		return
	}
	if s.wan.delayAck(l, events) {
		return
	}
	l.downAt = max(l.downAt, s.now+s.delay())
	s.after(l.downAt-s.now, func() {
		if l.down && !l.gone {
			l.c.do(func(now Time) { l.c.core.Frame(now, l.id, &lockv1.SessionResponse{Events: events}, &l.c.out) })
		}
	})
}

// checkGrant checks promises P1, P2 and P7 for a new hold: its token increases, and no client has a
// conflicting grant that is still valid by its own clock, except after a forced release.
func (s *sim) checkGrant(h *memservice.Hold, now Time) {
	if h.Token <= s.tokens[h.Name] {
		s.t.Fatalf("token of %s did not increase", h.Name)
	}
	s.tokens[h.Name] = h.Token
	for _, c := range s.clients {
		for id, v := range c.views {
			if v.name == h.Name && v.state == ResultGranted && v.token != h.Token && c.clock() < c.deadline(v) &&
				(v.mode == lockv1.Mode_MODE_EXCLUSIVE || h.Mode == lockv1.Mode_MODE_EXCLUSIVE) {
				if s.forced[v.token] {
					continue
				}
				s.t.Fatalf("%v: %s has %v left on hold %d of %s (token %d) while %s is granted token %d",
					s.now, c.name, c.deadline(v)-c.clock(), id, v.name, v.token, h.Session.Client, h.Token)
			}
		}
	}
}

func newSim(t *testing.T, seed uint64) *sim {
	s := &sim{
		t: t, rnd: rand.New(rand.NewPCG(seed, 7)), links: map[uint64]*link{}, tokens: map[string]uint64{},
		stats: map[string]int{}, forced: map[uint64]bool{},
	}
	s.svc = memservice.New(3, s.send)
	s.svc.OnGrant = s.checkGrant
	s.svc.Defer = func(f func(now Time)) { s.after(s.delay(), func() { f(s.now) }) }
	return s
}

func (s *sim) client(rate float64, endpoints int, ttl time.Duration) *simClient {
	c := &simClient{s: s, name: fmt.Sprint("client", len(s.clients)), rate: rate, views: map[ID]*grantView{},
		leases: map[Registration]Time{},
		links:  map[StreamID]*link{}}
	s.clients = append(s.clients, c)
	c.core = New(Config{Client: c.name, TTL: ttl, DriftPPM: 21_000, Endpoints: endpoints,
		RetryBase: 25 * time.Millisecond,
		RetryMax:  2 * time.Second, Rand: s.rnd.Uint64}, c.clock())
	c.tick()
	return c
}

func runSim(t *testing.T, seed uint64) map[string]int {
	s := newSim(t, seed)
	s.svc.Reject = func(op *lockv1.AcquireOp) *lockv1.Failure {
		if !s.noFaults && s.rnd.IntN(20) == 0 {
			return &lockv1.Failure{
				Code: 14, Message: "not now", Detail: &lockv1.ErrorDetail{RetryAfterMs: uint64(s.rnd.IntN(100))},
			}
		}
		return nil
	}
	for i, rate := range []float64{1.01, 0.99, 1, 1.005} {
		s.client(rate, 1+i, time.Duration(1+s.rnd.IntN(10))*time.Second)
	}
	const faultPeriod, total = 120 * time.Second, 300 * time.Second
	var act func()
	act = func() {
		s.randomStep()
		if s.now < faultPeriod {
			s.after(time.Duration(s.rnd.IntN(60))*time.Millisecond, act)
		}
	}
	s.tickService(20 * time.Millisecond)
	act()
	// Blackholed links never heal, so clients must fail over.
	s.after(faultPeriod, func() { s.noFaults = true })
	s.runUntil(total)
	s.checkConverged()
	return s.stats
}

// randomStep performs a random client call or injects a fault.
func (s *sim) randomStep() {
	c := s.clients[s.rnd.IntN(len(s.clients))]
	names := []string{"a", "bb", "ccc", "dddd", "e"}
	switch n := s.rnd.IntN(100); {
	case n < 45:
		req := Request{Name: names[s.rnd.IntN(len(names))], Mode: lockv1.Mode_MODE_EXCLUSIVE}
		if s.rnd.IntN(4) == 0 {
			req.Mode = lockv1.Mode_MODE_SHARED
		}
		if s.rnd.IntN(3) > 0 {
			req.Wait = time.Duration(s.rnd.IntN(30_000)) * time.Millisecond
		}
		if s.rnd.IntN(6) == 0 {
			req.LockDelay = time.Duration(s.rnd.IntN(3_000)) * time.Millisecond
		}
		if s.rnd.IntN(8) == 0 {
			req.MaxHold = time.Duration(1+s.rnd.IntN(20_000)) * time.Millisecond
		}
		c.do(func(now Time) { c.acquire(now, req) })
	case n < 90:
		ids := slices.Sorted(maps.Keys(c.views))
		s.rnd.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })
		for _, id := range ids { // release or cancel one acquire
			v := c.views[id]
			switch v.state {
			case ResultGranted:
				c.do(func(now Time) {
					if v.state == ResultGranted {
						v.state = ResultReleased
						c.core.Release(now, id, &c.out)
					}
				})
			case 0:
				if s.rnd.IntN(3) == 0 {
					c.do(func(now Time) {
						if v.state == 0 {
							v.state = ResultFailed
							c.core.Cancel(now, id, &c.out)
						}
					})
				}
			default:
				delete(c.views, id)
				continue
			}
			break
		}
	case n < 92: // a stream breaks
		for _, id := range slices.Sorted(maps.Keys(c.links)) {
			l := c.links[id]
			l.gone = true
			s.after(s.delay(), func() { s.svc.Hangup(l.key()) })
			c.do(func(now Time) { c.core.Broken(now, id, nil, &c.out) })
			break
		}
	case n < 94: // one direction drops all frames
		for _, id := range slices.Sorted(maps.Keys(c.links)) {
			l := c.links[id]
			if s.rnd.IntN(2) == 0 {
				l.up = false
			} else {
				l.down = false
			}
		}
	case n < 95 && s.rnd.IntN(4) == 0: // process pause
		c.pausedUntil = s.now + time.Duration(s.rnd.IntN(25_000))*time.Millisecond
		s.after(c.pausedUntil-s.now+1, c.unpause)
	case n < 96:
		name := names[s.rnd.IntN(len(names))]
		for _, h := range s.svc.Holds() {
			if h.Name == name {
				s.forced[h.Token] = true
			}
		}
		s.svc.Force(name, s.now)
	case n < 97:
		c.do(func(now Time) { c.core.HeaderReceived(now, 1, &c.out) })
	default: // migration, sometimes aborted
		i := s.rnd.IntN(len(names))
		some := names[i:min(i+1+s.rnd.IntN(2), len(names))]
		s.migrate(some, uint32(1+s.rnd.IntN(3)), time.Duration(s.rnd.IntN(200))*time.Millisecond, s.rnd.IntN(4) == 0)
	}
}

// migrate freezes names, then commits or aborts their migration after the given duration.
func (s *sim) migrate(names []string, to uint32, latency time.Duration, abort bool) {
	if !s.svc.Freeze(names, to, s.now) {
		return
	}
	s.after(latency, func() {
		if abort {
			s.svc.Abort(names[0], s.now)
		} else {
			s.svc.Commit(names[0], s.now)
		}
	})
}

// checkConverged checks that clients and service agree after the faults end, with no orphans and no
// operations in flight.
func (s *sim) checkConverged() {
	held := map[uint64]bool{}
	for _, c := range s.clients {
		n := 0
		for id, v := range c.views {
			if v.state == 0 {
				if c.core.find(id) == nil {
					s.t.Fatalf("%s: acquire %d of %s was removed without a result", c.name, id, v.name)
				}
				n++
			}
			if v.state == ResultGranted {
				n++
				held[v.token] = true
				if !s.svc.Current(v.name, v.token) {
					s.t.Fatalf("%s holds %s with token %d, but the service has no such hold", c.name, v.name, v.token)
				}
			}
		}
		if c.core.Len() != n {
			for _, a := range c.core.sortedAcquires(func(*acquire) bool { return true }) {
				s.t.Logf("%s: seq %d id %d %s phase %d due %v", c.name, a.seq, a.id, a.req.Name, a.phase, a.due)
			}
			s.t.Fatalf("%s: got %d tracked acquires, want %d", c.name, c.core.Len(), n)
		}
		if !c.core.Live() {
			s.t.Fatalf("%s has no stream after the faults ended", c.name)
		}
	}
	for _, h := range s.svc.Holds() {
		if !held[h.Token] {
			s.t.Fatalf("orphan: %s seq %d holds %s token %d\n%v", h.Session.Client, h.Seq, h.Name, h.Token, s.svc)
		}
	}
}

func TestRandomFaults(t *testing.T) {
	n := uint64(60)
	if testing.Short() {
		n = 10
	}
	sum := map[string]int{}
	for seed := range n {
		if !t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			for k, v := range runSim(t, seed) {
				sum[k] += v
			}
		}) {
			return
		}
	}
	t.Log(sum)
	for _, k := range []ResultKind{
		ResultGranted, ResultFailed, ResultQueued, ResultSuspect, ResultLost, ResultReleased, ResultRetrying,
	} {
		if sum[fmt.Sprint("kind ", k)] == 0 {
			t.Errorf("no result of kind %d in any run", k)
		}
	}
	for _, k := range []LostReason{LostDeadline, LostMaxHold, LostForced, LostExpired} {
		if sum[fmt.Sprint("lost ", k)] == 0 {
			t.Logf("no loss with reason %d in any run", k)
		}
	}
}
