package worker

import (
	"fmt"
	"slices"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

func (c *client) sendRenew(n *simNode, q *nodev1.Renew) {
	q.SessionId, q.Account = c.session[:], fmt.Sprint(c.stream)
	batch := &nodev1.RenewBatch{Renewals: []*nodev1.Renew{q}}
	n.in.Renewals = append(n.in.Renewals, Renewals{Stream: c.stream, Batch: batch})
}

// Each resume of a session leaves a list in the cache.
func TestOneAccountCannotFillRenewalLists(t *testing.T) {
	s := newSim(t, 73, 3, 1)
	n := s.waitLeader(1)
	table := &n.w.renewals
	table.listBytes.Capacity = 16 << 10
	hostile, victim, acks := s.client(1, 600_000), s.client(1, 600_000), s.watch()
	for gen := range uint64(200) {
		hostile.sendRenew(n, &nodev1.Renew{StreamGen: gen, ListId: 1, Known: []*nodev1.ListedTag{{Shard: 1}}})
	}
	list := victim.renew(n)
	victim.sendRenew(n, &nodev1.Renew{StreamGen: victim.streamGen, Number: list + 1, ListId: list})
	s.run(second)
	if acks.covered[victim.stream] != list+1 || len(table.recent) > 50 {
		t.Errorf("%d lists are cached, and the other account has the ack %d", len(table.recent),
			acks.covered[victim.stream])
	}
	for range 2 {
		n.w.now += listRetention
		table.tick()
	}
	if used := table.listBytes.Used(); used != 0 {
		t.Errorf("%d bytes remain charged", used)
	}
}

// A client that reports an old epoch gets the same events with every ack.
func TestAckDetailsAreBounded(t *testing.T) {
	s := newSim(t, 74, 3, 1)
	n := s.waitLeader(1)
	hostile, victim := s.client(1, 600_000), s.client(1, 600_000)
	for i, c := range append(slices.Repeat([]*client{hostile}, 128), victim) {
		name := fmt.Sprintf("%0*d", shard.MaxName, i)
		s.do(1, 1, &nodev1.Request{Op: &nodev1.Request_ForceRelease{ForceRelease: &nodev1.ForceRelease{
			Name: name, Token: c.mustAcquire(name), Actor: "a", Reason: "r"}}})
	}
	events, silent := map[StreamID]int{}, 0
	s.onReply = func(_ *simNode, r Reply) {
		for _, ack := range r.Renewed.GetAcks() {
			if events[r.Stream] += len(ack.Events); len(ack.Events) == 0 && !ack.EventsDropped {
				silent++
			}
		}
	}
	for range 500 {
		hostile.renew(n)
	}
	victim.renew(n)
	s.run(second)
	got := events[hostile.stream]
	if got*shard.MaxName > n.w.cfg.Limits.AckDetailBytes || events[victim.stream] != 1 || silent > 0 {
		t.Errorf("got %d events, %d for the other account, and %d acks that hide a loss", got, events[victim.stream],
			silent)
	}
}

func TestOneAccountCannotCrowdOutRenewals(t *testing.T) {
	for _, perTick := range []int64{100, 4 * pendingRenewals * 2} { // the second leaves the bound to the shard
		s := newSim(t, 75, 3, 1)
		n := s.waitLeader(1)
		n.w.renewals.work.Capacity = perTick
		hostile, victim, acks := s.client(1, 600_000), s.client(1, 600_000), map[StreamID]int64{}
		s.onReply = func(_ *simNode, r Reply) { acks[r.Stream] += int64(len(r.Renewed.GetAcks())) }
		hostile.renew(n)
		flood := n.in.Renewals[0].Batch
		flood.Renewals = slices.Repeat(flood.Renewals, int(min(perTick, 2*pendingRenewals)))
		victim.renew(n)
		s.run(second)
		if got := acks[hostile.stream]; got >= int64(len(flood.Renewals)) || acks[victim.stream] != 1 {
			t.Errorf("%d of %d renewals got an ack, and %d of the other account", got, len(flood.Renewals),
				acks[victim.stream])
		}
		if used := n.w.byShard[1].leader.reads.renewals.Used(); used != 0 {
			t.Errorf("%d renewals remain charged", used)
		}
	}
}
