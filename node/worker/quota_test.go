package worker

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

func nameQuota(pattern string, q *placementv1.Quota) *quota.Table {
	q.Scope, q.Pattern = quota.Name, pattern
	return quota.NewTable(&placementv1.Quotas{Quotas: []*placementv1.Quota{q}})
}

// Retries on one hot name must not delay other names on a shard with limited throughput.
func TestHotNameDoesNotStarveShard(t *testing.T) {
	serve := func(hotRate, limit int) (granted int) {
		s := newSim(t, 3, 3, 1, func(s *sim) {
			s.limits = Limits{BatchCommands: 4, InflightEntries: 2, PendingCommands: 1024}
		})
		s.waitLeader(1).w.setQuotas(nameQuota("hot", &placementv1.Quota{Rate: new(uint32(limit))}))
		many, others := s.client(1, 600_000), s.client(1, 600_000)
		many.mustAcquire("hot")
		l := s.leader(1)
		sentAt := map[uint64]Time{}
		s.onReply = func(_ *simNode, r Reply) {
			if at, ok := sentAt[r.Response.GetId()]; ok && r.Response.GetAcquire().GetGranted() != nil &&
				s.now-at <= 50*milli {
				granted++
			}
			delete(s.responses, r.Response.GetId())
		}
		for at := range 2000 {
			for range hotRate {
				many.seq++
				q := many.acquireReq(many.seq, "hot", 0)
				q.GetAcquire().Header.FirstIncompleteSeq = many.seq
				s.send(l, many.stream, 1, q)
			}
			others.seq++
			id := s.send(l, others.stream, 1, others.acquireReq(others.seq, fmt.Sprint("other ", at), 0))
			if at >= 1000 { // the hot name has used up its burst
				sentAt[id] = s.now
			}
			s.run(milli)
		}
		s.run(100 * milli)
		return granted
	}
	if n := serve(0, 500); n != 1000 {
		t.Fatalf("without a hot name: %d of 1000 served", n)
	}
	for _, hotRate := range []int{2, 8} {
		if n := serve(hotRate, 500); n != 1000 {
			t.Errorf("with %d hot acquires per ms: %d of 1000 served", hotRate, n)
		}
	}
	if n := serve(8, 0); n > 500 {
		t.Errorf("without the limiter: %d of 1000 served; the test does not overload the shard", n)
	}
}

// A rate-limited acquire gets the limit and a retry delay. Retries of existing waits are exempt.
func TestNameOverLimit(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	w := s.waitLeader(1).w
	w.setQuotas(nameQuota("hot", &placementv1.Quota{Rate: new(uint32(1)), Burst: new(uint32(10))}))
	c := s.client(1, 600_000)
	c.mustAcquire("hot")
	if r := c.acquire("hot", 60_000); r.GetAcquire().GetWaiting() == nil {
		t.Fatalf("unexpected result: %v", r)
	}
	waits := c.seq
	var rejected *lockv1.Failure
	for i := range 30 {
		c.mustAcquire(fmt.Sprint("other ", i))
		if r := c.acquire("hot", 0); r.Failure != nil {
			rejected = r.Failure
		}
	}
	d := rejected.GetDetail()
	if codes.Code(rejected.GetCode()) != codes.ResourceExhausted || d.GetLimitName() != "name_rate" ||
		d.LimitValue != 1 || d.RetryAfterMs < 20 || d.RetryAfterMs > 1000 {
		t.Fatalf("unexpected result: %v", rejected)
	}
	if r := c.do(c.nextPoll("hot")); r.GetAcquire().GetWaiting() == nil {
		t.Errorf("a queueing acquire was starved by try-locks: %v", r)
	}
	if r := c.acquire("hot", 60_000); r.Failure == nil {
		t.Errorf("queueing acquires are not limited: %v", r)
	}
	// The gateway repeats the wait, as after a change of leader.
	if r := s.do(1, c.stream, c.acquireReq(waits, "hot", 60_000)); r.GetAcquire().GetWaiting() == nil {
		t.Errorf("a wait that is known was rejected: %v", r)
	}
	if n := w.Counters(); n.QuotaRejected == 0 || n.Rejected != 0 {
		t.Errorf("%d rejections count as quotas and %d as overload", n.QuotaRejected, n.Rejected)
	}
}

func TestNameCountsAndTTL(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	w := s.waitLeader(1).w
	c := s.client(1, 600_000)
	c.mustAcquire("a")
	c.acquire("a", 60_000)
	for limit, q := range map[string]*placementv1.Quota{
		"name_waiters": {Waiters: new(uint32(1))},
		"name_holds":   {Holds: new(uint32(2))},
		"name_max_ttl": {MaxTtlMs: new(uint32(599_000))},
	} {
		w.setQuotas(nameQuota("a*", q))
		if r := c.acquire("a", 60_000); r.Failure.GetDetail().GetLimitName() != limit {
			t.Errorf("got %v, want the limit %s", r, limit)
		}
		poll := c.nextPoll("a")
		poll.GetAcquire().WaitMs = 0
		if r := c.do(poll); r.Failure.GetDetail().GetLimitName() != limit {
			t.Errorf("poll: got %v, want the limit %s", r, limit)
		}
		c.mustAcquire("other " + limit)
	}
}

// The longest minimum hold survives a snapshot and an election, and a quota lowers the bound.
func TestLongestMinHold(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 1_000)
	acquire := func(name string, minHold time.Duration) *nodev1.Response {
		id := s.send(n, c.stream, 1, c.nextAcquire(name, func(q *nodev1.Acquire) {
			q.Options = encodeOptions(&lockv1.HoldOptions{MinHoldMs: uint64(minHold.Milliseconds())})
		}))
		s.run(50 * milli)
		return s.responses[id][0]
	}
	const longest = time.Duration(shard.MaxMinHold)
	n.w.setQuotas(nameQuota("short", &placementv1.Quota{MaxMinHoldMs: new(uint32(60_000))}))
	if r := acquire("short", time.Hour); r.Failure.GetDetail().GetLimitName() != "name_max_min_hold" {
		t.Errorf("over the quota: %v", r)
	}
	token := acquire("short", time.Minute).GetAcquire().GetGranted().GetToken()
	change := &nodev1.SetMinHold{Name: "short", Token: token, MinHoldMs: 60_001, Seq: 1}
	id := s.send(n, c.stream, 1, &nodev1.Request{Op: &nodev1.Request_SetMinHold{SetMinHold: change}})
	s.run(50 * milli)
	if r := s.responses[id][0]; r.Failure.GetDetail().GetLimitName() != "name_max_min_hold" {
		t.Errorf("lengthened beyond the quota: %v", r)
	}
	if r := acquire("x", longest+time.Millisecond); r.Failure.GetDetail().GetField() != "min_hold_ms" {
		t.Errorf("over the bound: %v", r)
	}
	if r := acquire("x", longest); r.GetAcquire().GetGranted() == nil {
		t.Fatalf("at the bound: %v", r)
	}
	n.crash()
	s.run(10 * second) // the session expires
	var snapshot bytes.Buffer
	if _, err := s.waitLeader(1).w.Machine(1).Snapshot().WriteTo(&snapshot); err != nil {
		t.Fatal(err)
	}
	m, err := shard.Restore(&snapshot)
	if err != nil {
		t.Fatal(err)
	}
	if v := m.Describe("x"); len(v.Holders) > 0 || time.Duration(v.Delayed) < longest-time.Minute {
		t.Errorf("got %+v, want a delay of about %v", v, longest)
	}
}

// A new leader counts an unclaimed reservation for its client. Full quotas and shares admit its claim.
func TestQuotasOfReservations(t *testing.T) {
	checkQuotasOfReservations(t, "share_min_holds", func(s *sim) { s.limits.MinHolds = 20 })
	checkQuotasOfReservations(t, "share_holds", func(s *sim) { s.shardLimits.Holds = 20 })
}

func checkQuotasOfReservations(t *testing.T, share string, reduce func(*sim)) {
	s := newSim(t, 4, 3, 1, reduce)
	n := s.waitLeader(1)
	c := s.session("web", 600_000)
	c.session = shard.NewSessionID(shard.OwnerOf("ann"), 1, 0)
	acquire := func(name string, o *lockv1.HoldOptions) (token uint64, limit string) {
		id := s.send(n, c.stream, 1, c.nextAcquire(name, func(q *nodev1.Acquire) { q.Options = encodeOptions(o) }))
		s.run(50 * milli)
		r := s.responses[id][0]
		return r.GetAcquire().GetGranted().GetToken(), r.Failure.GetDetail().GetLimitName()
	}
	reserve := &lockv1.HoldOptions{ReservationKey: 7, MinHoldMs: 600_000}
	var tokens []uint64
	for name := "x"; len(name) < 30; name += "x" {
		if token, _ := acquire(name, reserve); token != 0 {
			tokens = append(tokens, token)
			c.release(c.seq, name, token)
		}
	}
	force := &nodev1.Request{Op: &nodev1.Request_ForceRelease{ForceRelease: &nodev1.ForceRelease{Name: "xx"}}}
	s.send(n, c.stream, 1, force)
	s.run(50 * milli)
	if token, limit := acquire("xx", reserve); token == 0 {
		t.Errorf("the replacement of a force-released reservation exceeds %q", limit)
	}
	s.client(1, 600_000).acquire("x", 600_000)
	n.crash()
	s.run(10 * second)
	n = s.waitLeader(1)

	client := quota.Subject{Scope: quota.Client, Name: "ann"}
	totals := []*nodev1.AccountTotal{{}}
	n.w.AddCounts([]*nodev1.AccountReport{{Subject: client.Encode(), WantCounts: true}}, totals)
	if totals[0].Holds != uint64(len(tokens)) {
		t.Errorf("%d reservations count as %d holds", len(tokens), totals[0].Holds)
	}
	if _, limit := acquire("y", reserve); limit != share {
		t.Errorf("a further reservation exceeds %q", limit)
	}
	n.w.setQuotas(nameQuota("x", &placementv1.Quota{Holds: new(uint32(1))}))
	if _, limit := acquire("x", new(lockv1.HoldOptions)); limit != "name_holds" && limit != share {
		t.Errorf("an ordinary acquire exceeds %q", limit)
	}
	if token, limit := acquire("x", &lockv1.HoldOptions{ReservationKey: 7, Claim: tokens[0]}); token == 0 {
		t.Errorf("the claim was not granted, and exceeds %q", limit)
	}
}

// A gateway's quota rejection applies, without a log entry, only to commands that concern no hold or wait.
func TestOverQuotaSparesHoldsAndWaits(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 600_000)
	token, held := c.mustAcquire("a"), c.seq
	c.acquire("a", 60_000)
	waits := c.seq
	release := func(token uint64) *nodev1.Request {
		return &nodev1.Request{Op: &nodev1.Request_Release{Release: &nodev1.Release{Name: "a", Token: token}}}
	}
	over := quota.Exceeded(quota.Subject{Scope: quota.Client, Name: "c"}, quota.Limits{Rate: 1}, quota.Rate, 1)
	for _, step := range []struct {
		desc     string
		req      *nodev1.Request
		rejected bool
		proposed bool
	}{
		{"new acquire", c.acquireReq(99, "a", 60_000), true, false},
		{"resent hold", c.acquireReq(held, "a", 0), false, true},
		{"resent wait", c.acquireReq(waits, "a", 60_000), false, false},
		{"cancel of an unknown acquire", c.cancel(99, "a"), true, false},
		{"cancel of a wait", c.cancel(waits, "a"), false, true},
		{"release with a wrong token", release(token + 1), true, false},
		{"release of a hold", release(token), false, true},
		{"repeated release", release(token), true, false},
	} {
		before := n.w.Counters().Commands
		step.req.OverQuota = over
		r := s.do(1, c.stream, step.req)
		proposed := n.w.Counters().Commands > before
		if (reason.Of(r.Failure) == reason.QuotaExceeded) != step.rejected || proposed != step.proposed {
			t.Errorf("%s: got %v, proposed: %v", step.desc, r, proposed)
		}
	}

	// The retry of an acquire with a request ID arrives while the first attempt is not applied yet.
	withID := func(f *lockv1.Failure) *nodev1.Request {
		q := c.acquireReq(0, "b", 0)
		q.GetAcquire().Id, q.OverQuota = &nodev1.AcquireId{RequestId: []byte("0123456789abcdef")}, f
		return q
	}
	s.send(n, c.stream, 1, withID(nil))
	if r := s.do(1, c.stream, withID(over)); r.GetAcquire().GetGranted() == nil {
		t.Errorf("retry of an acquire in flight: got %v", r)
	}
}

// One client gets four fifths of a shard's registrations. An identity cannot get more by changing its client name.
func TestOneClientCannotFillRegistrations(t *testing.T) {
	s := newSim(t, 4, 3, 1, func(s *sim) { s.shardLimits.Registrations = 20 })
	s.waitLeader(1)
	register := func(identity, client string, n uint64) string {
		c := s.session(client, 600_000)
		c.session = shard.NewSessionID(shard.OwnerOf(identity), n, 0)
		return c.do(c.next("x")).Failure.GetDetail().GetLimitName()
	}
	for n := uint64(1); n <= 20; n++ {
		want := ""
		if n > 16 {
			want = "share_registrations"
		}
		if got := register("team", fmt.Sprint(n), n); got != want {
			t.Errorf("session %d: got the limit %q, want %q", n, got, want)
		}
	}
	for n := uint64(1); n <= 4; n++ {
		if got := register("", "greedy", n); (got == "share_registrations") != (n == 4) {
			t.Errorf("session %d without an identity: got the limit %q", n, got)
		}
	}
	if again, other := register("", "greedy", 1), register("", "other", 99); again+other != "" {
		t.Errorf("a registered session got %q, and another client %q", again, other)
	}
}

func TestMaxTTLAppliesToFirstAcquire(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	s.waitLeader(1).w.setQuotas(nameQuota("x", &placementv1.Quota{MaxTtlMs: new(uint32(10_000))}))
	long := s.session("long", 10_001)
	if r := long.do(long.next("x")); r.Failure.GetDetail().GetLimitName() != "name_max_ttl" {
		t.Errorf("got %v, want the limit name_max_ttl", r)
	}
	s.session("short", 10_000).mustAcquire("x")
}

func TestFirstCommandsCannotFillRegistrations(t *testing.T) {
	s := newSim(t, 4, 3, 1, func(s *sim) { s.shardLimits.Registrations = 20 })
	first := s.session("greedy", 600_000)
	first.mustAcquire("first")
	for i := range 15 {
		s.session("greedy", 600_000).mustAcquire(fmt.Sprint(i))
	}
	late := s.session("greedy", 600_000)
	for _, q := range []*nodev1.Request{late.next("late"), late.cancel(2, "late")} {
		if r := late.do(q); r.Failure.GetDetail().GetLimitName() != "share_registrations" {
			t.Errorf("%v: got %v, want the limit share_registrations", q, r)
		}
	}
	first.mustAcquire("second")
	s.session("other", 600_000).mustAcquire("other")
}

// The exemption for the retry of an acquire in flight must not extend to other sessions that use the same request ID.
func TestPendingFirstAcquireExemptsOnlyItsSession(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	n := s.waitLeader(1)
	owner, registered := s.session("owner", 10_000), s.session("registered", 10_000)
	registered.mustAcquire("other")
	send := func(u *client, over *lockv1.Failure) uint64 {
		q := u.next("x")
		q.OverQuota, q.GetAcquire().Mode = over, lockv1.Mode_MODE_SHARED
		q.GetAcquire().Id = &nodev1.AcquireId{RequestId: []byte("0123456789abcdef")}
		return u.send(n, q)
	}
	over := quota.Exceeded(quota.Subject{Scope: quota.Client, Name: "c"}, quota.Limits{Rate: 1}, quota.Rate, 1)
	send(owner, nil)
	others := []uint64{send(registered, over), send(s.session("new", 10_000), over)}
	retry := send(owner, over)
	s.run(second)
	if r := s.responses[retry][0]; r.GetAcquire().GetGranted() == nil {
		t.Errorf("retry: got %v, want the grant", r)
	}
	for _, id := range others {
		if r := s.responses[id][0]; reason.Of(r.Failure) != reason.QuotaExceeded {
			t.Errorf("another session: got %v, want a rejection", r)
		}
	}
}

// The confirmations of one acquire share their exemption, whatever their tokens.
func TestWrongTokensGetNoExemption(t *testing.T) {
	const requests = 300
	s := newSim(t, 4, 3, 1)
	n := s.waitLeader(1)
	u := s.session("u", 60_000)
	token := u.mustAcquire("x")
	over := quota.Exceeded(quota.Subject{Scope: quota.Client, Name: "u"}, quota.Limits{Rate: 1}, quota.Rate, 1)
	group := n.w.byShard[1].group
	before := group.Log.Last()
	for i := range uint64(requests) {
		req := u.acquireReq(u.seq, "x", 0)
		req.OverQuota, req.GetAcquire().Token = over, token+1+i
		u.send(n, req)
		s.run(5 * milli)
	}
	if entries := group.Log.Last() - before; entries > requests/10 {
		t.Errorf("%d requests over the quota wrote %d entries", requests, entries)
	}
}
