package worker

import (
	"fmt"
	"slices"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// A leader reports its load, its busiest names, ineligible voters, and differences between its members and
// the map.
func TestLoads(t *testing.T) {
	s := newSim(t, 1, 3, 1)
	l := s.waitLeader(1)
	c := s.client(1, 60_000)
	hot, cold := s.nameIn(1, 0), s.nameIn(1, 1)
	for i := range 12 {
		name := hot
		if i%4 == 3 {
			name = cold
		}
		c.release(c.seq, name, c.mustAcquire(name))
	}
	s.run(second)
	report := func() *nodev1.ShardLoadReport {
		t.Helper()
		i := slices.IndexFunc(l.w.Loads(), func(r *nodev1.ShardLoadReport) bool { return r.Shard == 1 })
		if i < 0 {
			t.Fatal("the leader does not report its shard")
		}
		return l.w.Loads()[i]
	}
	r := report()
	if c := r.Counters; c.Acquires != 12 || c.Waits != 0 || c.Commands < 25 || c.Bytes == 0 || r.ConfChangePending ||
		len(r.IneligibleNodes) != 0 {
		t.Errorf("report %+v", r)
	}
	if len(r.HotNames) != 2 || !proto.Equal(r.HotNames[0], &nodev1.HotName{Name: hot, Count: 9}) ||
		r.WindowAcquires != 12 || r.WindowMs == 0 || r.WindowMs > 60_000 {
		t.Errorf("names %+v", r)
	}
	first, last := load.HashRange(l.w.byShard[1].m.Selectors())
	if r.Histogram[load.BucketOf(first, last, shard.HashName(hot))] < 9 {
		t.Errorf("histogram %v", r.Histogram)
	}
	for _, n := range s.nodes {
		if n != l && len(n.w.Loads()) != 0 {
			t.Errorf("follower %d reports %v", n.id, n.w.Loads())
		}
	}
	other := s.nodes[l.id%3]
	other.crash()
	s.run(3 * second)
	if r := report(); !slices.Equal(r.IneligibleNodes, []uint64{uint64(other.id)}) {
		t.Errorf("node %d is down, but the ineligible nodes are %v", other.id, r.IneligibleNodes)
	}
	peers := l.w.byShard[1].group.Peers
	l.w.byShard[1].group.Peers = append(slices.Clone(peers), Peer{Replica: 99, Node: 99, Learner: true})
	if !report().ConfChangePending {
		t.Error("a listed replica that is not a member was not reported")
	}
}

// BenchmarkCountAcquire measures the worst case, in which all names differ.
func BenchmarkCountAcquire(b *testing.B) {
	s := newSim(b, 1, 3, 1)
	r := s.waitLeader(1).w.byShard[1]
	names := make([]string, 1<<16)
	for i := range names {
		names[i] = fmt.Sprintf("tenant/orders/%d", i)
	}
	b.ReportAllocs()
	i := 0
	for b.Loop() {
		r.leader.stats.recordAttempt(names[i%len(names)])
		r.leader.stats.recordAdmitted(shard.HashName(names[i%len(names)]))
		i++
	}
}
