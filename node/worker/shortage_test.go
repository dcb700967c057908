package worker

import (
	"slices"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

func TestMemoryShortage(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	follower := s.waitLeader(1).id%3 + 1
	large, small := s.client(1, 600_000), s.client(1, 600_000)
	token, held := large.mustAcquire("held"), large.seq
	accounts := []string{shard.AccountOf(large.session, "").String()}
	for i, c := range []struct {
		node         NodeID
		shortage     *nodev1.MemoryShortage
		large, small string
	}{
		{9, &nodev1.MemoryShortage{Critical: true}, "", ""}, // it has no replica
		{follower, &nodev1.MemoryShortage{Accounts: accounts}, reason.MemoryLow, ""},
		{follower, &nodev1.MemoryShortage{Critical: true}, reason.MemoryLow, reason.MemoryLow},
	} {
		s.lowOnMemory = map[NodeID]*nodev1.MemoryShortage{c.node: c.shortage}
		a, b := large.acquire(s.nameIn(1, 2*i), 0).Failure, small.acquire(s.nameIn(1, 2*i+1), 0).Failure
		if reason.Of(a) != c.large || reason.Of(b) != c.small {
			t.Errorf("%+v: got %v and %v", c, a, b)
		}
	}
	if r := s.do(1, large.stream, large.acquireReq(held, "held", 0)); r.GetAcquire().GetGranted().GetToken() != token {
		t.Errorf("resent acquire: got %v", r)
	}
	if f := large.release(held, "held", token).Failure; f != nil {
		t.Errorf("release: %v", f)
	}
}

func TestShortageAppliesToFirstAcquire(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	n := s.waitLeader(1)
	leaker, other := s.session("leaker", 10_000), s.session("other", 10_000)
	check := func(u *client, want string) {
		t.Helper()
		if r := u.do(u.next(s.nameIn(1, int(u.stream)))); reason.Of(r.Failure) != want {
			t.Errorf("%s: got %v, want reason %q", u.name, r, want)
		}
	}
	s.lowOnMemory = map[NodeID]*nodev1.MemoryShortage{n.id: {Critical: true}}
	check(other, reason.MemoryLow)
	s.lowOnMemory = map[NodeID]*nodev1.MemoryShortage{n.id: {Accounts: []string{"leaker"}}}
	check(leaker, reason.MemoryLow)
	if r := leaker.do(leaker.cancel(9, "x")); reason.Of(r.Failure) != reason.MemoryLow {
		t.Errorf("first cancel: got %v", r)
	}
	if got := n.w.Machine(1).Stats().Registrations; got != 0 {
		t.Errorf("the rejected commands left %d registrations", got)
	}
	check(other, "")
}

func TestMigrationWaitsForMemory(t *testing.T) {
	s := newSim(t, 4, 3, 2)
	s.waitLeader(1)
	s.lowOnMemory = map[NodeID]*nodev1.MemoryShortage{s.waitLeader(2).id%3 + 1: {}}
	m := s.migrate(7, 1, 2, lowerHalf(s.owned(1)[0]))
	before := s.leader(2).w.Machine(2).Generation()
	s.run(3 * second)
	if s.leader(2).w.Machine(2).Generation() != before {
		t.Fatal("the destination took part although a follower is low on memory")
	}
	s.lowOnMemory = nil
	m.finish(20 * second)
}

func TestLargestAccounts(t *testing.T) {
	a, b, c := shard.Account{Owner: 1}, shard.Account{Client: "b"}, shard.Account{Client: "c"}
	bytes := map[shard.Account]int64{a: 600, b: 1000, c: 400}
	for free, want := range map[int64][]string{
		1000: nil, 999: {"b"}, 400: {"b", a.String()}, -1: {"b", a.String(), "c"},
	} {
		if got := LargestAccounts(bytes, free); !slices.Equal(got, want) {
			t.Errorf("with %d bytes free: got %v, want %v", free, got, want)
		}
	}
}

func TestMemoryShortageRejectsOnlyCancelsThatAddState(t *testing.T) {
	s := newSim(t, 4, 3, 1)
	leader := s.waitLeader(1).id
	c := s.client(1, 600_000)
	c.mustAcquire("a")
	s.lowOnMemory = map[NodeID]*nodev1.MemoryShortage{
		leader: {Accounts: []string{shard.AccountOf(c.session, "").String()}},
	}
	for _, step := range []struct {
		seq  uint64
		want string
	}{{c.seq + 1, reason.MemoryLow}, {c.seq, ""}, {c.seq, ""}} {
		r := c.do(c.cancel(step.seq, "a"))
		if reason.Of(r.Failure) != step.want {
			t.Errorf("cancel of seq %d: got %v, want reason %q", step.seq, r.Failure, step.want)
		}
	}
}
