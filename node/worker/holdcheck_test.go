package worker

import (
	"slices"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// holdCheck sends a renewing hold check and returns its request ID.
func (c *client) holdCheck(n *simNode, name string) uint64 {
	q := &nodev1.HoldCheck{SessionId: c.session[:], Renewal: nodev1.CheckRenewal_CHECK_RENEWAL_ALWAYS}
	if name != "" {
		q.Holds = []*lockv1.HoldRef{{Name: name, Token: 1}}
	}
	return c.s.send(n, c.stream, c.shard, &nodev1.Request{Op: &nodev1.Request_HoldCheck{HoldCheck: q}})
}

func (u *client) readHoldCheck(q *nodev1.HoldCheck) *nodev1.HoldCheckResult {
	u.s.t.Helper()
	q.SessionId = u.session[:]
	return u.do(&nodev1.Request{Op: &nodev1.Request_HoldCheck{HoldCheck: q}}).GetHoldCheck()
}

// A hold is reported as lost even if the record of its loss has been evicted.
func TestHoldCheckReportsLosses(t *testing.T) {
	s := newSim(t, 31, 3, 1, func(s *sim) { s.shardLimits.LossesPerRegistration = 1 })
	u := s.session("u", 60_000)
	var holds []*lockv1.HoldRef
	for _, name := range []string{"evicted", "forced", "held"} {
		holds = append(holds, &lockv1.HoldRef{Name: name, Token: u.mustGrant(name).Token})
	}
	s.forceRelease("evicted")
	s.forceRelease("forced")
	want := []*nodev1.CheckedHold{
		{State: lockv1.HoldState_HOLD_STATE_LOST},
		{State: lockv1.HoldState_HOLD_STATE_LOST, Reason: lostReason(shard.ReasonForced), Actor: "op", Comment: "test"},
		{State: lockv1.HoldState_HOLD_STATE_HELD},
	}
	p := u.readHoldCheck(&nodev1.HoldCheck{Holds: holds, ListHolds: true})
	if !slices.EqualFunc(p.Named, want, func(a, b *nodev1.CheckedHold) bool { return proto.Equal(a, b) }) {
		t.Errorf("got %v, want %v", p.Named, want)
	}
	if len(p.Listed) != 1 || !proto.Equal(p.Listed[0], holds[2]) {
		t.Errorf("got the list %v, want %v", p.Listed, holds[2])
	}
}

func TestHoldCheckRenewsOnlyAsAsked(t *testing.T) {
	s := newSim(t, 31, 3, 1)
	u := s.session("u", 10_000)
	a := &lockv1.HoldRef{Name: "a", Token: u.mustGrant("a").Token}
	b := &lockv1.HoldRef{Name: "b", Token: u.mustGrant("b").Token}
	for _, step := range []struct {
		check *nodev1.HoldCheck
		want  Time
	}{
		{&nodev1.HoldCheck{}, 8 * second},
		{&nodev1.HoldCheck{Renewal: nodev1.CheckRenewal_CHECK_RENEWAL_UNLESS_HOLDING, Holds: []*lockv1.HoldRef{a}},
			6 * second},
		{&nodev1.HoldCheck{Renewal: nodev1.CheckRenewal_CHECK_RENEWAL_UNLESS_HOLDING, Holds: []*lockv1.HoldRef{a, b}},
			10 * second},
		{&nodev1.HoldCheck{Renewal: nodev1.CheckRenewal_CHECK_RENEWAL_ALWAYS}, 10 * second},
	} {
		s.run(2 * second)
		promised := Time(u.readHoldCheck(step.check).LeaseMs) * milli
		if !about(promised, step.want) || !about(u.left(), step.want) {
			t.Errorf("%v: %v promised and %v left, want %v", step.check, promised, u.left(), step.want)
		}
	}
}

func TestReadsDoNotStarveRenewals(t *testing.T) {
	s := newSim(t, 31, 3, 1)
	n, c := s.waitLeader(1), s.client(1, 10_000)
	n.w.byShard[1].leader.reads.budget = newQueueBudget(4 * requestOverhead)
	for range 20 {
		s.send(n, c.stream, 1, describeReq("x"))
	}
	id := c.holdCheck(n, "x")
	s.run(second)
	if s.responses[id][0].Failure != nil {
		t.Error(s.responses[id][0])
	}
}

func TestRenewingHoldChecksAreNotQueued(t *testing.T) {
	s := newSim(t, 31, 3, 1)
	n, c := s.waitLeader(1), s.client(1, 10_000)
	n.w.cfg.Limits.StepRequests = 1
	for range 20 {
		c.holdCheck(n, "")
	}
	s.trace = func(*simNode, *Input, *Output) {
		if queued := n.w.Backlog(); queued > 0 {
			t.Fatalf("%d hold checks are queued", queued)
		}
	}
	s.run(second)
}

func TestHoldCheckReportsRecovery(t *testing.T) {
	s := newSim(t, 31, 1, 1)
	u := s.session("u", 10_000)
	before := &lockv1.HoldRef{Name: "before", Token: u.mustGrant("before").Token}
	s.leader(1).w.Machine(1).Recover(1, 0, nil)
	after := &lockv1.HoldRef{Name: "after", Token: u.mustGrant("after").Token}
	named := u.readHoldCheck(&nodev1.HoldCheck{Holds: []*lockv1.HoldRef{before, after}}).Named
	if !named[0].Recovered || named[1].Recovered {
		t.Errorf("got %v, want only the first hold reported as recovered", named)
	}
}
