package worker

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// A map change either commits and reaches every node, or fails with a specific error.
func TestMapProposal(t *testing.T) {
	s := newSim(t, 41, 3, 1, func(s *sim) { s.policy = SnapshotPolicy{Entries: 10, KeepEntries: 2} })
	n := s.waitLeader(0)
	propose := func(n *simNode, id uint64, c placement.Command) CallResult {
		n.in.Calls = append(n.in.Calls, Call{ID: id, Propose: c})
		s.until(second, "the proposal", func() bool { _, ok := s.results[id]; return ok })
		return s.results[id]
	}
	p := propose(n, 1, &placementv1.UpdateNodeCommand{Node: 2, HttpAddress: new("h:9")})
	if p.Err != nil || p.Map.GetGeneration() != 2 {
		t.Fatalf("unexpected result: %+v", p)
	}
	s.run(300 * milli)
	for _, o := range s.nodes {
		if o.lastMap.GetGeneration() != 2 || o.lastMap.Nodes[1].HttpAddress != "h:9" {
			t.Errorf("node %d has %v", o.id, o.lastMap)
		}
	}
	var rule *placement.RuleError
	if p := propose(n, 2, &placementv1.UpdateNodeCommand{Node: 77}); !errors.As(p.Err, &rule) ||
		p.Map.GetGeneration() != 2 {
		t.Fatalf("unexpected result: %+v", p)
	}
	// An undecodable command must not be proposed.
	if p := propose(n, 4, &placementv1.UpdateNodeCommand{Node: 2,
		HttpAddress: new(strings.Repeat("z", placement.MaxCommandBytes))}); !errors.Is(p.Err, ErrInvalid) {
		t.Errorf("a command that is too long to be applied: %v, want ErrInvalid", p.Err)
	}
	if p := propose(s.nodes[int(n.id)%3], 3, &placementv1.UpdateNodeCommand{Node: 2}); !errors.Is(p.Err, ErrNotLeader) {
		t.Fatalf("unexpected result: %+v", p)
	}
	// A lagging follower receives the map in a snapshot.
	away := s.nodes[int(n.id)%3]
	away.crash()
	for i := range uint64(30) {
		update := &placementv1.UpdateNodeCommand{Node: 2, HttpAddress: new([]string{"h:1", "h:2"}[i%2])}
		if p := propose(s.waitLeader(0), 100+i, update); p.Err != nil {
			t.Fatalf("unexpected result: %+v", p)
		}
	}
	away.start()
	s.checkReplicas()
	if away.w.Counters().SnapshotsInstalled == 0 || away.lastMap.GetGeneration() != 32 {
		t.Errorf("%d snapshots installed, generation %d",
			away.w.Counters().SnapshotsInstalled, away.lastMap.GetGeneration())
	}
}

// A replica whose log does not reproduce its node's stored map must publish no map and accept no change, but the lock
// shards must keep running.
func TestReplayDiffersFromStoredMap(t *testing.T) {
	for name, change := range map[string]func(*placementv1.Map){
		"the log ends too early":     func(m *placementv1.Map) { m.Generation++ },
		"the log yields another map": func(m *placementv1.Map) { m.Nodes[0].Zone = "other" },
		"the snapshot differs":       func(m *placementv1.Map) { m.Generation = 1 },
	} {
		for _, affected := range []int{1, 3} {
			t.Run(fmt.Sprint(name, " on ", affected), func(t *testing.T) {
				s := newSim(t, 42, 3, 1)
				propose := func(n *simNode, id uint64) error {
					update := &placementv1.UpdateNodeCommand{Node: 2, HttpAddress: new(fmt.Sprint("h:", id))}
					n.in.Calls = append(n.in.Calls, Call{ID: id, Propose: update})
					s.until(second, "the proposal", func() bool { _, ok := s.results[id]; return ok })
					return s.results[id].Err
				}
				if err := propose(s.waitLeader(0), 1); err != nil {
					t.Fatal(err)
				}
				s.run(second)
				var stored []*placementv1.Map
				for _, n := range s.nodes[:affected] {
					n.crash()
					n.lastMap = proto.CloneOf(n.lastMap)
					change(n.lastMap)
					stored = append(stored, n.lastMap)
				}
				for _, n := range s.nodes[:affected] {
					n.start()
				}
				s.run(20 * second)
				s.waitLeader(1)
				accepted, stopped := 0, 0
				for i, n := range s.nodes {
					if propose(n, uint64(10+i)) == nil {
						accepted++
					}
				}
				s.run(second)
				for i, n := range s.nodes[:affected] {
					st, _ := n.w.Status(0)
					if st.Role == placement.RoleStopped && st.Leader == 0 && st.LeaderlessMS > 0 {
						stopped++
					}
					if n.lastMap.Generation > stored[i].Generation {
						t.Errorf("node %d has published %v", n.id, n.lastMap)
					}
				}
				if stopped <= affected/2 || (accepted == 1) != (affected == 1) {
					t.Errorf("%d replicas have stopped, and %d have accepted a change", stopped, accepted)
				}
			})
		}
	}
}

// A leader must not acknowledge a change if its log has fallen behind a map that its node stored after its start.
func TestLeaderBehindStoredMap(t *testing.T) {
	s := newSim(t, 43, 3, 1)
	n := s.waitLeader(0)
	p := n.placement()
	p.Generation, p.Shards = p.Generation+1, slices.Clone(p.Shards)
	p.Shards[0].StoredMap = &placementv1.Map{Generation: 2}
	n.in.Placement = p
	s.run(second)
	n.in.Calls = append(n.in.Calls, Call{ID: 1, Propose: &placementv1.UpdateNodeCommand{Node: 2, Zone: new("z")}})
	s.until(second, "the proposal", func() bool { _, ok := s.results[1]; return ok })
	if st, _ := n.w.Status(0); s.results[1].Err == nil || st.Role != placement.RoleStopped || n.lastMap != nil {
		t.Errorf("got %v from a replica with the role %s", s.results[1], st.Role)
	}
}

// The meta shard spans three regions with one-way delays of up to 300 ms and 1% packet loss. Leadership must
// be stable, a map change must take one RTT, and a failover a few seconds.
func TestMetaShardSpansRegions(t *testing.T) {
	for _, way := range []Time{40 * milli, 150 * milli, 300 * milli} {
		var worst Time
		for seed := range uint64(16) {
			s := newSim(t, seed, 3, 1)
			s.delay = func() Time {
				if s.rng.IntN(100) == 0 {
					return 3*way + Time(s.rng.Int64N(int64(400*milli)))
				}
				return way
			}
			s.until(20*second, "the first leader", func() bool { return s.leader(0) != nil })
			s.run(10 * second)
			n := s.leader(0)
			changes := func() (sum uint64) {
				for _, n := range s.nodes {
					sum += n.w.Counters().LeaderChanges
				}
				return sum
			}
			before := changes()
			var took []Time
			for i := range uint64(60) {
				at := s.now
				update := &placementv1.UpdateNodeCommand{Node: 2, HttpAddress: new([]string{"h:1", "h:2"}[i%2])}
				n.in.Calls = append(n.in.Calls, Call{ID: i + 1, Propose: update})
				s.until(5*second, "a change of the map", func() bool { _, ok := s.results[i+1]; return ok })
				if p := s.results[i+1]; p.Err != nil {
					t.Fatalf("%d ms delay, seed %d: %v", way/milli, seed, p.Err)
				}
				took = append(took, s.now-at)
				s.run(second)
			}
			slices.Sort(took)
			if m := took[len(took)/2]; m > 2*way+20*milli {
				t.Errorf("%d ms delay, seed %d: a change of the map took %d ms", way/milli, seed, m/milli)
			}
			if d := changes() - before; d > 0 {
				t.Errorf("%d ms delay, seed %d: %d changes of leaders in a minute", way/milli, seed, d)
			}
			// Conf changes need a ReadIndex round, so reads must work at this latency too.
			id := s.send(s.leader(1), 1, 1, &nodev1.Request{
				Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: s.nameIn(1, 1)}},
			})
			s.until(5*second, "a read", func() bool { return len(s.responses[id]) > 0 })
			if f := s.responses[id][0].Failure; f != nil {
				t.Errorf("%d ms delay, seed %d: a read failed: %v", way/milli, seed, f)
			}
			at := s.now
			n.crash()
			s.until(20*second, "a new leader", func() bool { return s.leader(0) != nil })
			worst = max(worst, s.now-at)
		}
		if worst > 10*second {
			t.Errorf("%d ms delay: a new leader took %d ms", way/milli, worst/milli)
		}
		t.Logf("%d ms delay: a new leader took at most %d ms", way/milli, worst/milli)
	}
}

// Of two replicas with equal logs that campaign at once, the one with the higher ID yields, but only once per term.
func TestSimultaneousPreVotes(t *testing.T) {
	for _, c := range []struct {
		name    string
		logTerm uint64 // subtracted from the rival's last term
		want    []bool // whether each attempt proceeds to the vote
	}{{"equal logs", 0, []bool{false, true}}, {"older log", 1, []bool{true}}} {
		s := newSim(t, 1, 3, 1)
		s.waitQuiescent()
		followers := s.othersThan(s.leader(1))
		slices.SortFunc(followers, func(a, b *simNode) int {
			return cmp.Compare(s.replicaID(1, a.id), s.replicaID(1, b.id))
		})
		rival, n := followers[0], followers[1]
		g, from := n.w.byShard[1].group, s.replicaID(1, rival.id)
		term := g.Term
		s.partition(n.id)
		campaigns := false
		s.trace = func(at *simNode, _ *Input, out *Output) {
			campaigns = campaigns || at == n && slices.ContainsFunc(out.Messages, func(m RaftMessage) bool {
				return m.Shard == 1 && m.Msg.GetType() == raftpb.MsgPreVote
			})
		}
		for attempt, want := range c.want {
			campaigns = false
			s.until(5*second, "a PreVote", func() bool { return campaigns })
			for _, kind := range []raftpb.MessageType{raftpb.MsgPreVote, raftpb.MsgPreVoteResp} {
				n.in.Messages = append(n.in.Messages, RaftMessage{Shard: 1, Peer: rival.id, Msg: &raftpb.Message{
					Type: kind.Enum(), From: &from, To: &g.ID, Term: new(term + 1), Index: new(g.Log.Last()),
					LogTerm: new(term - c.logTerm),
				}})
			}
			s.run(100 * milli)
			if g.Term > term != want {
				t.Errorf("%s, attempt %d: the term went from %d to %d", c.name, attempt+1, term, g.Term)
			}
		}
	}
}

func TestMetaShardSnapshotsEarly(t *testing.T) {
	s := newSim(t, 44, 3, 1, func(s *sim) { s.policy = SnapshotPolicy{} })
	n := s.waitLeader(0)
	for id := uint64(1); id <= maxMetaEntries*5/4; id++ {
		update := &placementv1.UpdateNodeCommand{Node: 2, HttpAddress: new(fmt.Sprint("h:", id))}
		n.in.Calls = append(n.in.Calls, Call{ID: id, Propose: update})
		s.until(second, "the proposal", func() bool { _, ok := s.results[id]; return ok })
	}
	s.until(5*second, "a snapshot", func() bool { return n.w.Counters().SnapshotsWritten > 0 })
}
