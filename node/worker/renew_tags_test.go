package worker

import (
	"fmt"
	"slices"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// tagOutcome is what the gateway has learned about the only tag of a KeepAlive.
type tagOutcome struct {
	renewed bool
	result  *nodev1.TagResult
}

func (o *tagOutcome) known() bool { return o.renewed || o.result != nil }

// gone reports whether all acquires with the tag are affected.
func (o *tagOutcome) gone() bool { return !o.renewed && o.result != nil && o.result.Epoch == 0 }

// tagOf returns a renewal of a grant's tag.
func tagOf(g *nodev1.Granted) *nodev1.Renew {
	return &nodev1.Renew{Tags: []*nodev1.ListedTag{{Shard: 1, Registration: g.Registration, Epoch: g.Epoch}}}
}

// withSum adds the checksum of the seqs below a bound to a renewal of one tag.
func withSum(q *nodev1.Renew, sum, below uint64) *nodev1.Renew {
	q.Tags[0].Checksum, q.ChecksumBelow = sum, below
	return q
}

// sendTag gives the renewal of one tag to a node. The outcome is filled in while the cluster runs.
func (u *client) sendTag(n *simNode, q *nodev1.Renew) *tagOutcome {
	u.s.nextID++
	q.SessionId, q.Account, q.Number = u.session[:], u.name, u.s.nextID
	batch := &nodev1.RenewBatch{Renewals: []*nodev1.Renew{q}}
	n.in.Renewals = append(n.in.Renewals, Renewals{Stream: u.stream, Batch: batch})
	o, prev := new(tagOutcome), u.s.onReply
	u.s.onReply = func(n *simNode, r Reply) {
		if prev != nil {
			prev(n, r)
		}
		if r.Renewed.GetNumber() != q.Number {
			return
		}
		o.renewed = len(r.Renewed.Unchanged) > 0 && r.Renewed.Unchanged[0] == 1
		if len(r.Renewed.Tags) > 0 {
			o.result = r.Renewed.Tags[0]
		}
	}
	return o
}

func (u *client) renewTag(q *nodev1.Renew) *tagOutcome {
	u.s.t.Helper()
	o := u.sendTag(u.s.waitLeader(1), q)
	u.s.until(second, "the result of a tag", o.known)
	return o
}

// orphans renews a current tag and returns the sorted seqs that the leader has listed.
func (u *client) orphans(q *nodev1.Renew) (seqs []uint64) {
	u.s.t.Helper()
	o := u.renewTag(q)
	if !o.renewed {
		u.s.t.Fatalf("got %+v, want a renewal whatever the checksum", o)
	}
	for _, x := range o.result.GetOrphans() {
		seqs = append(seqs, x.Seq)
	}
	slices.Sort(seqs)
	return seqs
}

// newLeaderNotReady crashes the leader and returns its successor, which stays not ready until the disks are unstuck.
func (s *sim) newLeaderNotReady() (next *simNode) {
	s.t.Helper()
	s.waitLeader(1).crash()
	s.until(10*second, "an election", func() bool {
		i := slices.IndexFunc(s.nodes, func(n *simNode) bool { return n.up && n.w.byShard[1].leader != nil })
		if i >= 0 {
			next = s.nodes[i]
		}
		return i >= 0
	})
	s.stickDisks(true)
	if next.w.byShard[1].readyLeader() {
		s.t.Fatal("the new leader is ready too early for this test")
	}
	return next
}

func (s *sim) stickDisks(stuck bool) {
	for _, n := range s.nodes {
		n.stuckDisk = stuck
	}
}

func TestTagIsRenewedOrChanged(t *testing.T) {
	s := newSim(t, 80, 3, 1)
	u := s.session("u", 10_000)
	g := u.mustGrant("kept")
	if !about(Time(g.LeaseMs)*milli, 10*second) {
		t.Errorf("the first grant has a lease of %d ms", g.LeaseMs)
	}
	u.mustGrant("lost")
	s.run(3 * second)
	if o := u.renewTag(tagOf(g)); !o.renewed || o.result != nil || !about(u.left(), 10*second) {
		t.Errorf("current tag: got %+v and a lease of %v", o, u.left())
	}
	s.forceRelease("lost")
	s.run(3 * second)
	o := u.renewTag(tagOf(g))
	if o.renewed || o.result.Epoch != g.Epoch+1 || !slices.Equal(o.result.Affected, []uint64{u.seq}) ||
		!about(u.left(), 10*second) {
		t.Errorf("old tag: got %+v and a lease of %v", o, u.left())
	}
	g.Epoch += 2
	if o := u.renewTag(tagOf(g)); !o.gone() {
		t.Errorf("epoch ahead: got %+v, want all affected", o)
	}
}

// The search for affected acquires is charged even if it fails. Beyond the account's share, a changed tag still has a
// result.
func TestChangedTagBeyondShareAffectsAll(t *testing.T) {
	s := newSim(t, 80, 3, 1)
	u := s.session("u", 10_000)
	g := u.mustGrant("kept")
	u.mustGrant("lost")
	s.forceRelease("lost")
	leader := s.waitLeader(1)
	flood := new(nodev1.Renew)
	for range leader.w.cfg.Limits.AckDetailBytes / (visitBytes * maxAffected) {
		flood.Tags = append(flood.Tags, &nodev1.ListedTag{Shard: 1, Registration: g.Registration})
	}
	u.sendTag(leader, flood)
	if o := u.renewTag(tagOf(g)); !o.gone() {
		t.Errorf("during the flood: got %+v, want all affected", o)
	}
	s.run(second)
	if o := u.renewTag(tagOf(g)); len(o.result.GetAffected()) != 1 {
		t.Errorf("after the flood: got %+v, want one affected", o)
	}
}

func TestTagOfAnotherSession(t *testing.T) {
	s := newSim(t, 81, 3, 1)
	owner, other := s.session("owner", 10_000), s.session("other", 10_000)
	g := owner.mustGrant("x")
	other.mustGrant("y")
	s.run(3 * second)
	if o := other.renewTag(tagOf(g)); !o.gone() || owner.left() > 7*second || other.left() > 7*second {
		t.Errorf("got %+v and leases of %v and %v, want nothing renewed", o, owner.left(), other.left())
	}
}

// The successor starts with the epoch that the ended registration had.
func TestTagOfEndedRegistration(t *testing.T) {
	s := newSim(t, 82, 3, 1)
	u := s.session("u", 2_000)
	old := u.mustGrant("x")
	s.run(3 * second)
	next := u.mustGrant("x")
	if next.Registration == old.Registration || next.Epoch != old.Epoch {
		t.Fatalf("got %v after %v, want a new registration with an equal epoch", next, old)
	}
	s.run(second)
	if o := u.renewTag(tagOf(old)); !o.gone() || u.left() > second {
		t.Errorf("got %+v and a lease of %v, want all affected and nothing renewed", o, u.left())
	}
}

// A new leader may not have applied the entry that created a tag's registration.
func TestTagsAtLeaderThatIsNotReady(t *testing.T) {
	s := newSim(t, 83, 3, 1)
	s.waitLeader(1)
	owner, victim, thief := s.session("owner", 10_000), s.session("victim", 10_000), s.session("thief", 10_000)
	ids := []uint64{owner.send(s.leader(1), owner.next("x")), victim.send(s.leader(1), victim.next("y"))}
	s.until(second, "the grants", func() bool { return len(s.responses[ids[1]]) > 0 })
	own, foreign := s.responses[ids[0]][0].GetAcquire().GetGranted(), s.responses[ids[1]][0].GetAcquire().GetGranted()
	s.net = nil // the followers do not learn of the commit
	n := s.newLeaderNotReady()
	if n.w.Machine(1).Stats().Registrations != 0 {
		t.Fatal("the new leader has applied the registrations")
	}
	valid, stolen := owner.sendTag(n, tagOf(own)), thief.sendTag(n, tagOf(foreign))
	s.run(300 * milli)
	if valid.known() || stolen.known() {
		t.Fatalf("got %+v and %+v from a leader that is not ready", valid, stolen)
	}
	s.stickDisks(false)
	s.until(second, "the results", func() bool { return valid.known() && stolen.known() })
	if !valid.renewed || !stolen.gone() {
		t.Errorf("got %+v for the own tag and %+v for the foreign one", valid, stolen)
	}
	// Both have a full lease from the new leader, but a checkpoint omits only those that were renewed.
	left := n.w.byShard[1].leader.leases.table.Inherited(int64(s.now))
	if len(left) != 1 || left[0].Registration != shard.Registration(foreign.Registration) {
		t.Errorf("%v were not renewed, want only registration %d", left, foreign.Registration)
	}
}

// A deposed leader lacks the registrations that its successor has created.
func TestDeposedLeaderReportsNoTag(t *testing.T) {
	s := newSim(t, 84, 3, 1)
	old := s.waitLeader(1)
	old.pause()
	s.partition(old.id)
	s.net = nil
	u := s.session("u", 60_000)
	o := u.sendTag(old, tagOf(u.mustGrant("x")))
	old.resume()
	s.run(2 * milli)
	if !old.w.byShard[1].readyLeader() {
		t.Fatal("the leader stepped down too early for this test")
	}
	s.run(5 * second)
	if o.known() {
		t.Errorf("got %+v without a quorum", o)
	}
}

func TestRenewalGivesFullTTL(t *testing.T) {
	for _, deferred := range []bool{false, true} {
		s := newSim(t, 85, 3, 1)
		u := s.session("u", 10_000)
		q := tagOf(u.mustGrant("x"))
		s.run(5 * second)
		n := s.leader(1)
		if deferred {
			// The new leader of a transfer keeps the remaining lease, instead of granting a full one.
			from := n
			n = s.nodes[int(n.id)%3]
			from.in.Calls = append(from.in.Calls, Call{ID: 1, Shard: 1, TransferTo: n.id})
			s.until(second, "the transfer", func() bool { return n.w.byShard[1].leader != nil })
			if n.w.byShard[1].readyLeader() {
				t.Fatal("the new leader is ready too early for this test")
			}
			s.stickDisks(true)
		}
		o := u.sendTag(n, q)
		s.run(10 * milli)
		s.stickDisks(false)
		s.until(second, "the result", o.known)
		if !o.renewed || !about(u.left(), 10*second) {
			t.Errorf("deferred %v: got %+v and a lease of %v, want 10 s", deferred, o, u.left())
		}
	}
}

func TestTagGetsNoResultDuringExpiry(t *testing.T) {
	s := newSim(t, 86, 3, 1)
	n, u := s.waitLeader(1), s.session("u", 2_000)
	g := u.mustGrant("x")
	s.run(1900 * milli)
	for _, n := range s.nodes {
		n.syncTime = 600 * milli // a round needs no write, so it overtakes the expiry
	}
	expiring := func() bool { return n.w.byShard[1].leader.leases.table.Expiring(shard.Registration(g.Registration)) }
	s.until(second, "the proposal of the expiry", expiring)
	o := u.sendTag(n, tagOf(g))
	reads := &n.w.byShard[1].leader.reads
	s.run(2 * milli)
	s.until(500*milli, "the round", func() bool { return reads.queue.Len() == 0 })
	if !expiring() {
		t.Fatal("the expiry applied too early for this test")
	}
	s.run(second)
	if o.known() {
		t.Errorf("got %+v while the expiry was in flight", o)
	}
	if o := u.renewTag(tagOf(g)); !o.gone() {
		t.Errorf("after the expiry: got %+v, want all affected", o)
	}
}

// newOrphanSim returns a session with holds whose seqs are 1 to holds, and one of their grants.
func newOrphanSim(t *testing.T, holds int) (*client, *nodev1.Granted) {
	s := newSim(t, 87, 3, 1)
	u := s.session("u", 600_000)
	g := u.mustGrant("1")
	for i := 2; i <= holds; i++ {
		u.send(s.leader(1), u.next(fmt.Sprint(i)))
	}
	s.until(5*second, "the grants", func() bool { return s.leader(1).w.Machine(1).Stats().Holds == uint64(holds) })
	return u, g
}

func TestOrphansAreListedForRepeatedDifference(t *testing.T) {
	u, g := newOrphanSim(t, 4)
	for i, step := range []struct {
		sum, below uint64
		listed     []uint64
	}{
		{1, 0, nil}, {1, 0, nil}, // no checksum
		{6, 4, nil}, {6, 4, nil}, // seq 4 is not counted yet
		{4, 4, nil}, {5, 4, nil}, // calls in flight
		{6, 4, nil}, {5, 4, nil}, // a match in between
		{10, 5, nil}, {5, 4, nil},
		{5, 4, []uint64{1, 2, 3}},
		{9, 5, nil}, // a listing starts the count again
		{9, 5, []uint64{1, 2, 3, 4}},
	} {
		if got := u.orphans(withSum(tagOf(g), step.sum, step.below)); !slices.Equal(got, step.listed) {
			t.Errorf("renewal %d: got %v listed, want %v", i, got, step.listed)
		}
	}
}

func TestOrphansAreListedAfterMinuteOfDifferences(t *testing.T) {
	u, g := newOrphanSim(t, 3)
	var listedAt []int
	for i := range 10 {
		if len(u.orphans(withSum(tagOf(g), uint64(1+i%2), 4))) > 0 {
			listedAt = append(listedAt, i)
		}
		u.s.run(maxMismatch / 4)
	}
	if want := []int{4, 8}; !slices.Equal(listedAt, want) {
		t.Errorf("the renewals %v of one per 15 s got a list, want %v", listedAt, want)
	}
}

func TestOrphansOfLargeRegistrationAreListedInTurns(t *testing.T) {
	const holds, turns = 2*maxOrphans + 100, 3
	const sum = holds * (holds + 1) / 2
	u, g := newOrphanSim(t, holds)
	list := func(difference uint64) []uint64 {
		u.orphans(withSum(tagOf(g), sum-difference, holds+1))
		return u.orphans(withSum(tagOf(g), sum-difference, holds+1))
	}
	listed := map[uint64]bool{}
	for range turns {
		seqs := list(2 * holds)
		if len(seqs) > maxOrphans {
			t.Errorf("one result lists %d acquires", len(seqs))
		}
		for _, seq := range seqs {
			listed[seq] = true
		}
	}
	if len(listed) != holds {
		t.Errorf("%d of %d acquires were listed in %d turns", len(listed), holds, turns)
	}
	for turn := range turns {
		if !slices.Contains(list(77), 77) {
			t.Errorf("turn %d omits the only orphan", turn)
		}
	}
}
