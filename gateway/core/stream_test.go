package core

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// client drives one session stream.
type client struct {
	w                  *sim
	id                 StreamID
	sessionToken       string
	seq                uint64
	renew              uint64
	echo               uint64
	read               int
	names              map[uint64]string
	tokens             map[uint64]uint64 // fencing tokens of the current holds, by seq
	pending            map[uint64]bool
	firstIncompleteSeq uint64
	acks               []*lockv1.RenewAck // of the last RenewedEvent
	finals             map[uint64]int
}

// open opens a session. It waits for the next round if the gateway admits no more in this one.
func (w *sim) open(id StreamID) *client {
	c := w.tryOpen(id)
	if events := w.events[id]; len(events) > 0 && reason.Of(events[0].GetFailed().GetFailure()) == reason.Overloaded {
		delete(w.events, id)
		delete(w.streamEnded, id)
		w.settleFor(admissionRound)
		c = w.tryOpen(id)
	}
	return c
}

func (w *sim) tryOpen(id StreamID) *client {
	c := &client{
		w: w, id: id, names: map[uint64]string{}, tokens: map[uint64]uint64{}, pending: map[uint64]bool{},
		finals: map[uint64]int{},
	}
	w.step(Input{Kind: StreamOpened, Stream: id})
	c.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Open{Open: &lockv1.OpenOp{Client: fmt.Sprint("client-", id)}}})
	c.poll()
	return c
}

func (c *client) send(ops ...*lockv1.SessionOp) {
	c.w.step(Input{
		Kind: StreamFrame, Stream: c.id, Frame: &lockv1.SessionRequest{
			EchoMs: c.echo, FirstIncompleteSeq: c.firstIncompleteSeq, Ops: ops,
		},
	})
	c.echo = millis(c.w.now)
}

func (c *client) acquireOp(seq uint64, wait uint64) *lockv1.SessionOp {
	return &lockv1.SessionOp{
		Op: &lockv1.SessionOp_Acquire{Acquire: &lockv1.AcquireOp{Seq: seq, Name: c.names[seq], WaitMs: &wait}},
	}
}

func (c *client) acquire(name string, wait uint64) uint64 {
	c.seq++
	c.names[c.seq], c.pending[c.seq] = name, true
	c.send(c.acquireOp(c.seq, wait))
	return c.seq
}

func (c *client) release(seq uint64) {
	t := c.tokens[seq]
	delete(c.tokens, seq)
	c.send(&lockv1.SessionOp{
		Op: &lockv1.SessionOp_Release{Release: &lockv1.ReleaseOp{Seq: seq, Name: c.names[seq], Token: t}},
	})
}

func (c *client) cancel(seq uint64) {
	c.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Cancel{Cancel: &lockv1.CancelOp{Seq: seq, Name: c.names[seq]}}})
}

func (c *client) renewOp() *lockv1.SessionOp {
	c.renew++
	return &lockv1.SessionOp{Op: &lockv1.SessionOp_Renew{Renew: &lockv1.RenewOp{Number: c.renew, Known: c.known()}}}
}

// known lists the live registrations that the session's streams have reported.
func (c *client) known() (list []*nodev1.ListedTag) {
	id, _ := plainSessions{}.Verify(c.sessionToken)
	for _, s := range c.w.shards {
		for _, r := range s.regs {
			if r.live && r.sess == id.Session && c.w.reported[[2]uint64{uint64(s.id), r.num}] {
				list = append(list, &nodev1.ListedTag{Shard: s.id, Registration: r.num})
			}
		}
	}
	return list
}

// poll applies and returns the events received since the last poll.
func (c *client) poll() []*lockv1.SessionEvent {
	evs := c.w.events[c.id][c.read:]
	c.read += len(evs)
	for _, e := range evs {
		switch e := e.Event.(type) {
		case *lockv1.SessionEvent_Renewed:
			if e.Renewed.Unchanged {
				e.Renewed.Acks = c.acks
			}
			c.acks = e.Renewed.Acks
		case *lockv1.SessionEvent_Opened:
			c.sessionToken = e.Opened.SessionId
		case *lockv1.SessionEvent_Granted:
			c.finals[e.Granted.Seq]++
			if c.pending[e.Granted.Seq] {
				delete(c.pending, e.Granted.Seq)
				c.tokens[e.Granted.Seq] = e.Granted.Token
			}
		case *lockv1.SessionEvent_Ended:
			c.finals[e.Ended.Seq]++
			delete(c.pending, e.Ended.Seq)
		case *lockv1.SessionEvent_Cancelled:
			delete(c.pending, e.Cancelled.Seq)
			delete(c.tokens, e.Cancelled.Seq)
		}
	}
	return evs
}

func (w *sim) checkEmpty(t *testing.T) {
	t.Helper()
	for _, s := range w.shards {
		for n, l := range s.locks {
			if l.holder != nil || len(l.queue) > 0 {
				t.Errorf("shard %d: %s has holder %+v and %d waiters, want none", s.id, n, l.holder, len(l.queue))
			}
		}
	}
}

func (w *sim) checkNoLeaks(t *testing.T) {
	t.Helper()
	st := w.core.Stats()
	st.Timers, st.Nodes = 0, 0
	if st != (Stats{}) {
		t.Errorf("tables are not empty at the end: %+v", st)
	}
	for _, p := range w.core.pools.all() {
		if p.Used() != 0 {
			t.Errorf("leak: %d units of %s", p.Used(), p.limit)
		}
	}
	if len(w.core.streams.bySession)+len(w.core.unary.acquires)+len(w.core.streams.renewals.streams) != 0 {
		t.Errorf("leak: %d sessions, %d acquires, %d renewals",
			len(w.core.streams.bySession), len(w.core.unary.acquires), len(w.core.streams.renewals.streams))
	}
	if u := &w.core.unary; len(u.keepAlives)+len(u.batches) != 0 || u.renewals.keepAlives != 0 {
		t.Errorf("leak: %d KeepAlives, counted as %d, and %d batches",
			len(u.keepAlives), u.renewals.keepAlives, len(u.batches))
	}
	if n := reflect.ValueOf(w.core.routes).Elem().FieldByName("load").Len(); n != 0 { // route does not export it
		t.Errorf("leak: %d accounts have load", n)
	}
}

func TestAcquireWaitReleaseInOrder(t *testing.T) {
	w := newSim(1, 4, 3)
	w.boot()
	a, b, c := w.open(1), w.open(2), w.open(3)
	sa := a.acquire("x", 0)
	w.settle()
	sb := b.acquire("x", 60000)
	w.settle()
	sc := c.acquire("x", 60000)
	w.settle()
	for _, cl := range []*client{a, b, c} {
		cl.poll()
	}
	if a.tokens[sa] == 0 || b.tokens[sb] != 0 || c.tokens[sc] != 0 {
		t.Fatalf("got holds %v, %v, %v; want only the first client to hold the lock", a.tokens, b.tokens, c.tokens)
	}
	// A wait survives a leader change, although the old leader does not respond to it.
	s := w.shards[hashShard(w, "x")]
	w.elect(s, s.leader%3+1)
	w.settle()
	a.release(sa)
	w.settle()
	b.poll()
	if b.tokens[sb] == 0 {
		t.Fatalf("b waited first and did not get the lock after a leader change")
	}
	b.release(sb)
	w.settle()
	c.poll()
	if c.tokens[sc] <= b.tokens[sb] {
		t.Fatalf("c must hold with a larger token")
	}
	c.release(sc)
	w.settle()
	w.checkEmpty(t)
	for _, cl := range []*client{a, b, c} {
		cl.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{}}})
	}
	w.settle()
	for _, cl := range []*client{a, b, c} {
		if !w.streamEnded[cl.id] || w.streamStatus[cl.id] != nil {
			t.Errorf("stream %d did not end with OK after Close: %v", cl.id, w.streamStatus[cl.id])
		}
	}
	w.checkNoLeaks(t)
}

func hashShard(w *sim, name string) int {
	id, _ := hashRouter(len(w.shards)).Route(name)
	return int(id) - 1
}

// TestStorm mixes cancels, lost and duplicated responses, leader changes and broken node streams. After the faults
// stop, no hold or wait may remain that its client does not know of.
func TestStorm(t *testing.T) {
	for seed := range uint64(40) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { storm(t, seed, false) })
		t.Run(fmt.Sprint("moving,seed=", seed), func(t *testing.T) { storm(t, seed, true) })
	}
}

func storm(t *testing.T, seed uint64, moving bool) {
	w := newSim(seed, 3, 3)
	w.unknown, w.reorder, w.duplicate = 50, 200, 100
	var mv *migrator
	if moving {
		mv = w.enableMigrations()
	}
	w.boot()
	var cs []*client
	for i := range 5 {
		cs = append(cs, w.open(StreamID(i+1)))
	}
	names := []string{"a", "b", "c", "d"}
	cancelled := map[*client]map[uint64]bool{}
	for _, c := range cs {
		cancelled[c] = map[uint64]bool{}
	}
	for range 600 {
		c := cs[w.rng.IntN(len(cs))]
		c.poll()
		if moving && w.rng.IntN(4) == 0 {
			mv.step(names)
			if w.rng.IntN(8) == 0 {
				mv.publish()
			}
		}
		switch w.rng.IntN(12) {
		case 0, 1, 2:
			if len(c.pending) < 3 {
				c.acquire(names[w.rng.IntN(len(names))], uint64(w.rng.IntN(2)*60000))
			}
		case 3, 4:
			for seq := c.seq; seq > 0; seq-- {
				if c.tokens[seq] != 0 {
					c.release(seq)
					break
				}
			}
		case 5:
			if c.seq > 0 {
				seq := c.seq - uint64(w.rng.IntN(3))
				if c.pending[seq] && c.tokens[seq] == 0 && seq > 0 {
					cancelled[c][seq] = true
					c.cancel(seq)
				}
			}
		case 6:
			s := w.shards[w.rng.IntN(len(w.shards))]
			w.elect(s, uint64(w.rng.IntN(3)+1))
		case 7:
			if n := w.nodes[w.rng.IntN(3)]; n.up {
				w.down(n)
			} else {
				w.up(n)
			}
		case 8:
			if seq := c.seq; c.pending[seq] {
				c.send(c.acquireOp(seq, 60000)) // duplicate
			}
		default:
			for range w.rng.IntN(30) {
				w.deliverOne()
			}
			if w.rng.IntN(3) == 0 {
				w.advance(w.now + time.Duration(w.rng.IntN(100))*time.Millisecond)
			}
		}
	}
	// Stop the faults, and let every client obtain and release its locks.
	w.unknown, w.reorder = 0, 0
	if moving {
		mv.finish()
	}
	for _, n := range w.nodes {
		if !n.up {
			w.up(n)
		}
	}
	for range 200 {
		w.settleFor(300 * time.Millisecond)
		busy := false
		for _, c := range cs {
			c.poll()
			for seq := range c.seq + 1 {
				if c.tokens[seq] != 0 {
					c.release(seq)
					busy = true
				}
			}
			busy = busy || len(c.pending) > 0
			c.send()
		}
		if !busy {
			break
		}
	}
	for _, c := range cs {
		c.poll()
		if w.streamEnded[c.id] {
			t.Fatalf("stream %d ended: %v", c.id, w.streamStatus[c.id])
		}
		if len(c.pending) > 0 {
			t.Errorf("client %d: acquires %v never ended", c.id, c.pending)
		}
		for _, e := range w.events[c.id] {
			if e.GetEnded().GetReason() == nodev1.EndReason_END_REASON_REGISTRATION_ENDED ||
				e.GetRegistrationEnded() != nil {
				t.Errorf("client %d got %v, but no registration has ended", c.id, e)
			}
		}
	}
	w.settle()
	w.checkEmpty(t)
	for _, c := range cs {
		w.step(Input{Kind: StreamClosed, Stream: c.id})
	}
	w.settle()
	w.checkNoLeaks(t)
}

// TestResumeOnNewStream checks that a resumed session renews its leases and learns of a grant made while it was
// disconnected, and that older stream generations are rejected.
func TestResumeOnNewStream(t *testing.T) {
	for seed := range uint64(30) {
		w := newSim(seed, 4, 3)
		w.boot()
		a, b := w.open(1), w.open(2)
		held := a.acquire("held", 0)
		w.settle()
		a.poll()
		other := b.acquire("contended", 0)
		w.settle()
		b.poll()
		wait := a.acquire("contended", 60000)
		w.settle()
		a.poll()
		// The lock is granted to client a while its stream is down.
		w.step(Input{Kind: StreamClosed, Stream: a.id})
		b.release(other)
		w.settle()
		a2 := &client{
			w: w, sessionToken: a.sessionToken, id: 9, names: a.names, tokens: map[uint64]uint64{},
			pending: map[uint64]bool{wait: true}, finals: map[uint64]int{}, renew: a.renew, seq: a.seq,
		}
		w.step(Input{Kind: StreamOpened, Stream: 9})
		a2.send(&lockv1.SessionOp{
			Op: &lockv1.SessionOp_Resume{Resume: &lockv1.ResumeOp{SessionId: a.sessionToken, StreamGen: 2}},
		},
			a2.renewOp(), a2.acquireOp(wait, 60000))
		w.settle()
		var resumed *lockv1.ResumedEvent
		inv, granted, acked := 0, 0, 0
		for _, e := range a2.poll() {
			switch e := e.Event.(type) {
			case *lockv1.SessionEvent_Resumed:
				resumed = e.Resumed
			case *lockv1.SessionEvent_Inventory:
				inv++
			case *lockv1.SessionEvent_Granted:
				granted++
			case *lockv1.SessionEvent_Renewed:
				acked += len(e.Renewed.Acks)
			}
		}
		if resumed == nil || inv != 0 {
			t.Fatalf("seed %d: resumed %v with %d inventories", seed, resumed, inv)
		}
		if granted != 1 || a2.tokens[wait] == 0 {
			t.Fatalf("seed %d: got %d grants after the resume, want 1", seed, granted)
		}
		if acked < len(a2.known()) {
			t.Fatalf("seed %d: got %d renewal acks after the resume, want %d", seed, acked, len(a2.known()))
		}
		// An older stream generation is rejected.
		w.step(Input{Kind: StreamOpened, Stream: 10})
		old := &client{w: w, id: 10}
		old.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Resume{Resume: &lockv1.ResumeOp{SessionId: a.sessionToken,
			StreamGen: 1}}}, old.renewOp())
		w.settle()
		if !w.streamEnded[10] || reason.Of(w.streamStatus[10]) != reason.StreamGenSuperseded {
			t.Fatalf("older stream generation: got %v, want STREAM_GEN_SUPERSEDED", w.streamStatus[10])
		}
		a2.tokens[held] = a.tokens[held]
		a2.release(held)
		a2.release(wait)
		w.settle()
		w.checkEmpty(t)
	}
}

// TestRegistrationEnds checks that an expired registration ends its waits exactly once, and that the next
// acquire registers again.
func TestRegistrationEnds(t *testing.T) {
	w := newSim(3, 2, 3)
	w.boot()
	a, b := w.open(1), w.open(2)
	b.acquire("x", 0)
	w.settle()
	wait := a.acquire("x", 60000)
	w.settle()
	a.poll()
	s := w.shards[hashShard(w, "x")]
	for _, r := range s.regs {
		if len(r.acquires) > 0 && r.acquires[idKey(&nodev1.AcquireId{Seq: wait})].state == stateWaiting {
			s.end(r, lockv1.LostReason_LOST_REASON_EXPIRED)
		}
	}
	w.notify(s)
	w.settle()
	ended := 0
	for _, e := range a.poll() {
		if e.GetRegistrationEnded() != nil {
			ended++
		}
	}
	if a.finals[wait] != 1 || a.pending[wait] || ended != 1 {
		t.Fatalf("finals %v pending %v registration_ended %d", a.finals, a.pending, ended)
	}
	again := a.acquire("x", 60000)
	w.settle()
	b.poll()
	b.release(1)
	w.settle()
	a.poll()
	if a.tokens[again] == 0 {
		t.Fatal("the next acquire was not granted")
	}
}

func TestStaleFramesAndIdleStreams(t *testing.T) {
	w := newSim(1, 1, 3)
	w.boot()
	a := w.open(1)
	w.settleFor(20 * time.Second)
	a.send()
	old := a.echo
	for range 2 {
		w.settleFor(20 * time.Second)
		a.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Inventory{Inventory: &lockv1.InventoryOp{}}})
	}
	a.echo = old
	a.names[1] = "x"
	a.send(a.acquireOp(1, 0))
	w.settle()
	if !w.streamEnded[1] || reason.Of(w.streamStatus[1]) != reason.StaleRequest || len(w.shards[0].grants) != 0 {
		t.Fatalf("a frame with a 40 s old echo was not rejected: status %v, grants %v",
			w.streamStatus[1], w.shards[0].grants)
	}
	b := w.open(2)
	w.settleFor(40 * time.Second)
	if !w.streamEnded[b.id] || reason.Of(w.streamStatus[b.id]) != reason.StreamIdleTimeout {
		t.Fatalf("idle stream: got %v, want STREAM_IDLE_TIMEOUT", w.streamStatus[b.id])
	}
	w.checkNoLeaks(t)
}

func TestRejectionsNameTheField(t *testing.T) {
	w := newSim(1, 1, 3)
	w.boot()
	a := w.open(1)
	u := func(v uint64) *uint64 { return &v }
	p := func(v uint32) *uint32 { return &v }
	for _, tc := range []struct {
		op    *lockv1.AcquireOp
		code  codes.Code
		field string
	}{
		{&lockv1.AcquireOp{Name: "x"}, codes.InvalidArgument, "seq"},
		{&lockv1.AcquireOp{Seq: 1}, codes.InvalidArgument, "name"},
		{&lockv1.AcquireOp{Seq: 2, Name: "x", Mode: 9}, codes.InvalidArgument, "mode"},
		{&lockv1.AcquireOp{Seq: 4, Name: "x", WaitMs: u(millis(lockv1.MaxWait) + 1)}, codes.InvalidArgument, "wait_ms"},
		{
			&lockv1.AcquireOp{Seq: 5, Name: "x", LockDelayMs: u(millis(lockv1.MaxLockDelay) + 1)},
			codes.InvalidArgument,
			"lock_delay_ms",
		},
		{&lockv1.AcquireOp{Seq: 6, Name: "x", Mode: lockv1.Mode_MODE_COUNTED}, codes.InvalidArgument, "limit"},
		{
			&lockv1.AcquireOp{Seq: 7, Name: "x", Mode: lockv1.Mode_MODE_COUNTED, Limit: p(3), Permits: p(0)},
			codes.InvalidArgument, "permits",
		},
		{
			&lockv1.AcquireOp{Seq: 8, Name: "x", Mode: lockv1.Mode_MODE_COUNTED, Limit: p(3), Permits: p(4)},
			codes.InvalidArgument, "permits",
		},
		{&lockv1.AcquireOp{Seq: 9, Name: "x", Limit: p(3)}, codes.InvalidArgument, "limit"},
	} {
		a.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Acquire{Acquire: tc.op}})
		evs := a.poll()
		if len(evs) != 1 || evs[0].GetEnded().GetReason() != nodev1.EndReason_END_REASON_REJECTED {
			t.Errorf("%v: events %v", tc.op, evs)
			continue
		}
		f := evs[0].GetEnded().Failure
		if codes.Code(f.Code) != tc.code || f.Detail.Field != tc.field || f.Detail.Rule == "" {
			t.Errorf("%v: rejected with %v", tc.op, f)
		}
	}
	if w.streamEnded[1] {
		t.Errorf("rejections ended the stream: %v", w.streamStatus[1])
	}
	ops := make([]*lockv1.SessionOp, MaxFrameOps+1)
	for i := range ops {
		ops[i] = a.renewOp()
	}
	b := w.open(2)
	b.send(ops...)
	if !w.streamEnded[2] || w.streamEnded[1] {
		t.Errorf("an oversized frame must end its own stream and no other")
	}
}
