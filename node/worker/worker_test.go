package worker

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

func TestElectionAndFirstGrant(t *testing.T) {
	for _, nodes := range []int{1, 3, 5} {
		s := newSim(t, 1, nodes, 2)
		for _, id := range s.shards {
			s.waitLeader(id)
			c := s.client(id, 10_000)
			name := s.nameIn(id, 1)
			resp := c.acquire(name, 0)
			g := resp.GetAcquire().GetGranted()
			if g == nil || g.Registration != c.reg || g.Shard != uint32(id) {
				t.Fatalf("%d nodes: %v", nodes, resp)
			}
			if g.LeaseMs > 10_000 || g.LeaseMs < 9_000 {
				t.Fatalf("lease of %d ms right after registering with a TTL of 10 s", g.LeaseMs)
			}
			d := s.do(id, 1, &nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: name}}})
			if hs := d.GetDescribe().GetHolders(); len(hs) != 1 || hs[0].Token != g.Token {
				t.Fatalf("describe: %v", d)
			}
			if r := c.release(1, name, g.Token); r.GetDone() == nil {
				t.Fatalf("release: %v", r)
			}
			c2 := s.client(id, 10_000)
			if tok := c2.mustAcquire(name); tok <= g.Token {
				t.Fatalf("token %d after %d", tok, g.Token)
			}
			// A try-lock of a held lock fails and reports the holder.
			if e := c.acquire(name, 0).GetAcquire().GetEnded(); e == nil || len(e.Holders) != 1 {
				t.Fatal("a held lock must be rejected with its holder")
			}
		}
		s.checkReplicas()
	}
}

// A waiter gets WAITING and then GRANTED under one request ID. After a retry, the grant goes to the retry.
func TestWaitAndGrant(t *testing.T) {
	s := newSim(t, 2, 3, 1)
	n := s.waitLeader(1)
	a, b := s.client(1, 10_000), s.client(1, 10_000)
	name := s.nameIn(1, 1)
	token := a.mustAcquire(name)
	b.seq++
	first := s.send(n, b.stream, 1, b.acquireReq(b.seq, name, 60_000))
	s.run(50 * milli)
	second := s.send(n, b.stream, 1, b.acquireReq(b.seq, name, 60_000))
	s.run(50 * milli)
	for _, id := range []uint64{first, second} {
		if rs := s.responses[id]; len(rs) != 1 || rs[0].GetAcquire().GetWaiting() == nil {
			t.Fatalf("request %d: %v, want WAITING once", id, rs)
		}
	}
	a.release(1, name, token)
	s.run(50 * milli)
	if rs := s.responses[first]; len(rs) != 1 {
		t.Fatalf("the earlier request got %v", rs)
	}
	rs := s.responses[second]
	if len(rs) != 2 || rs[1].GetAcquire().GetGranted() == nil || rs[1].GetAcquire().GetGranted().Token <= token {
		t.Fatalf("the later request got %v, want WAITING and GRANTED", rs)
	}
}

func TestWaitLimit(t *testing.T) {
	s := newSim(t, 3, 3, 1)
	n := s.waitLeader(1)
	a, b := s.client(1, 60_000), s.client(1, 60_000)
	name := s.nameIn(1, 1)
	a.mustAcquire(name)
	at := s.now
	id := s.send(n, b.stream, 1, b.acquireReq(1, name, 1500))
	s.until(3*second, "the end of the wait", func() bool { return len(s.responses[id]) == 2 })
	if e := s.responses[id][1].GetAcquire().GetEnded(); e == nil || e.Reason.String() != "END_REASON_WAIT_TIMEOUT" ||
		len(e.Holders) != 1 {
		t.Fatalf("unexpected result: %v", s.responses[id][1])
	}
	if took := s.now - at; took < 1500*milli || took > 1600*milli {
		t.Fatalf("a wait of 1500 ms took %d ms", took/milli)
	}
	// Repeat with a leader change during the wait.
	id = s.send(n, b.stream, 1, b.acquireReq(2, name, 4000))
	s.run(1000 * milli)
	n.crash()
	m := s.waitLeader(1)
	id = s.send(m, b.stream, 1, b.acquireReq(2, name, 4000))
	s.until(6*second, "the end of the wait", func() bool { return len(s.responses[id]) == 2 })
	if e := s.responses[id][1].GetAcquire().GetEnded(); e == nil || e.Reason.String() != "END_REASON_WAIT_TIMEOUT" {
		t.Fatalf("unexpected result: %v", s.responses[id][1])
	}
}

// Failover after a leader crash is fast and preserves holds.
func TestLeaderKilled(t *testing.T) {
	worst := Time(0)
	for seed := range uint64(10) {
		s := newSim(t, seed, 3, 1)
		n := s.waitLeader(1)
		a, b := s.client(1, 10_000), s.client(1, 10_000)
		name := s.nameIn(1, 1)
		token := a.mustAcquire(name)
		wait := s.send(n, b.stream, 1, b.acquireReq(1, name, 60_000))
		s.run(20 * milli)
		if len(s.responses[wait]) != 1 {
			t.Fatal("no WAITING")
		}
		at := s.now
		n.crash()
		s.until(3*second, "a new leader", func() bool { return s.leader(1) != nil })
		worst = max(worst, s.now-at)
		m := s.leader(1)
		wait = s.send(m, b.stream, 1, b.acquireReq(1, name, 60_000))
		s.run(50 * milli)
		a.release(1, name, token)
		s.run(50 * milli)
		rs := s.responses[wait]
		if len(rs) != 2 || rs[1].GetAcquire().GetGranted() == nil {
			t.Fatalf("seed %d: the resent wait got %v", seed, rs)
		}
		n.start()
		s.checkReplicas()
	}
	if worst > 500*milli {
		t.Errorf("failover after a broken connection took %d ms, want at most 500", worst/milli)
	}
}

// A session expires between TTL and TTL + 0.5 s after its last renewal, and its waiter gets the lock. A
// session that renews stays live.
func TestExpiry(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	n := s.waitLeader(1)
	acks := s.watch()
	dead, alive := s.client(1, 3_000), s.client(1, 3_000)
	name := s.nameIn(1, 1)
	dead.mustAcquire(name)
	wait := s.send(n, alive.stream, 1, alive.acquireReq(1, name, 60_000))
	s.run(10 * milli)
	num := dead.renew()
	last := s.now
	s.until(second, "the acknowledgement", func() bool { return acks.covered[dead.stream] == num })
	for dead.live() {
		s.run(5 * milli)
		if s.now-last > 4*second {
			t.Fatal("not expired")
		}
		if (s.now/milli)%1000 < 5 {
			alive.renew()
		}
	}
	if took := s.now - last; took < 3*second || took > 3500*milli {
		t.Fatalf("expired after %d ms, TTL 3000", took/milli)
	}
	if acks.hints[dead.stream] != 1 {
		t.Error("the session was not notified of its expiry")
	}
	s.run(20 * milli)
	if rs := s.responses[wait]; len(rs) != 2 || rs[1].GetAcquire().GetGranted() == nil {
		t.Fatalf("the waiter got %v", rs)
	}
	if !alive.live() {
		t.Error("the session that renewed ended, too")
	}
	if num := dead.renew(); true {
		s.run(100 * milli)
		if acks.covered[dead.stream] == num {
			t.Error("a dead registration was acknowledged")
		}
	}
}

// A partitioned leader acks no renewal, serves no read, and expires no session after the partition heals.
func TestDeposedLeader(t *testing.T) {
	s := newSim(t, 5, 3, 1)
	n := s.waitLeader(1)
	acks := s.watch()
	c := s.client(1, 4_000)
	name := s.nameIn(1, 1)
	token := c.mustAcquire(name)
	s.partition(n.id)
	before := acks.byNode[n.id]
	cutAt := s.now
	read := s.send(n, c.stream, 1, &nodev1.Request{
		Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: name}},
	})
	s.until(10*second, "a new leader", func() bool {
		if (s.now/milli)%100 == 0 {
			c.renew(n) // only at the old leader
		}
		m := s.leader(1)
		return m != nil && m != n
	})
	if acks.byNode[n.id] != before {
		t.Fatal("a leader without a quorum acknowledged a renewal")
	}
	for _, r := range s.responses[read] {
		if r.GetDescribe() != nil {
			t.Fatal("a leader without a quorum served a read")
		}
	}
	m := s.leader(1)
	// From here on the session renews only at the new leader.
	for s.now < cutAt+8*second {
		c.renew(m)
		s.run(500 * milli)
	}
	s.heal()
	for range 10 {
		c.renew(m)
		s.run(500 * milli)
	}
	if !c.live() {
		t.Fatal("the deposed leader ended a session that was renewed")
	}
	if r := c.release(1, name, token); r.GetDone() == nil {
		t.Fatalf("release: %v", r)
	}
	s.checkReplicas()
}

// A process pause of the leader expires no renewing session, whether or not the leader is deposed meanwhile.
func TestLeaderPause(t *testing.T) {
	for _, stall := range []Time{800 * milli, 6 * second} {
		s := newSim(t, 6, 3, 1)
		n := s.waitLeader(1)
		var cs []*client
		for range 20 {
			cs = append(cs, s.client(1, 1_000))
		}
		renew := func() {
			for _, c := range cs {
				c.renew()
			}
		}
		for range 4 {
			renew()
			s.run(300 * milli)
		}
		n.pause()
		for end := s.now + stall; s.now < end; {
			renew()
			s.run(200 * milli)
		}
		n.resume()
		for range 20 {
			renew()
			s.run(200 * milli)
		}
		for _, c := range cs {
			if !c.live() {
				t.Fatalf("stall of %d ms: a session that kept renewing was expired", stall/milli)
			}
		}
		s.checkReplicas()
	}
}

// A power loss on all nodes loses no granted hold.
func TestRestartOfAll(t *testing.T) {
	s := newSim(t, 10, 3, 2, func(s *sim) { s.policy = SnapshotPolicy{Entries: 40, KeepEntries: 10} })
	type hold struct {
		c     *client
		name  string
		token uint64
	}
	var holds []hold
	for _, id := range s.shards {
		s.waitLeader(id)
		for range 4 {
			c := s.client(id, 60_000)
			for range 12 {
				name := s.nameIn(id, len(holds)+1)
				holds = append(holds, hold{c, name, c.mustAcquire(name)})
			}
		}
	}
	for range 3 {
		for _, n := range s.nodes {
			n.crash()
		}
		s.run(100 * milli)
		for _, n := range s.nodes {
			n.start()
		}
		for _, id := range s.shards {
			s.waitLeader(id)
		}
		for _, h := range holds {
			d := s.do(h.c.shard, 1, &nodev1.Request{
				Op: &nodev1.Request_CheckToken{CheckToken: &nodev1.CheckToken{Name: h.name, Token: h.token}},
			})
			if !d.GetCheckToken().GetCurrent() {
				t.Fatalf("hold of %s with token %d is gone: %v", h.name, h.token, d)
			}
		}
	}
	s.checkReplicas()
	if s.nodes[0].w.Counters().SnapshotsWritten == 0 && s.nodes[0].disk[1].Base.Index == startIndex {
		t.Error("no snapshot was written")
	}
}

// TestLocate also tests lists and reads of names owned by another shard.
func TestLocate(t *testing.T) {
	s := newSim(t, 14, 3, 3)
	for _, id := range s.shards {
		s.waitLeader(id)
	}
	c := s.client(1, 60_000)
	c.mustAcquire(s.nameIn(1, 1))
	found, hints := 0, 0
	for _, n := range s.nodes {
		id := s.send(n, c.stream, 0, &nodev1.Request{
			Op: &nodev1.Request_Locate{Locate: &nodev1.Locate{SessionId: c.session[:]}},
		})
		s.until(second, "the response", func() bool { return len(s.responses[id]) == 1 })
		l := s.responses[id][0].GetLocate()
		found += len(l.GetLocated())
		hints += len(l.GetLeaderHints())
		for _, x := range l.GetLocated() {
			if x.Registration != c.reg || x.Shard != 1 {
				t.Fatalf("unexpected result: %v", x)
			}
		}
	}
	if found != 1 || hints != 6 {
		t.Fatalf("got %d locations and %d leader hints, want 1 and 6", found, hints)
	}
	ls := s.do(1, 1, &nodev1.Request{Op: &nodev1.Request_List{List: &nodev1.List{Prefix: "job/"}}}).GetList()
	if len(ls.GetLocks()) != 1 || ls.More {
		t.Fatalf("list %v", ls)
	}
	rs := s.do(1, 1,
		&nodev1.Request{Op: &nodev1.Request_ListRegistrations{ListRegistrations: &nodev1.ListRegistrations{}}},
	).GetListRegistrations()
	if len(rs.GetRegistrations()) != 1 || rs.Registrations[0].Holds != 1 {
		t.Fatalf("registrations %v", rs)
	}
	other := s.nameIn(2, 1)
	if r := s.do(1, 1,
		&nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{
			Name: other}}}); r.GetFailure().GetDetail().GetReason() != reason.NotOwner {
		t.Fatalf("describe of a foreign name: %v", r)
	}
}
