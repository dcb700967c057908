package worker

import (
	"fmt"
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/proto/fast"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// fillFast gives an account n fast locks with the token 1 at the leader of a shard. Their names are the prefix and a
// number.
func (s *sim) fillFast(id shard.ID, account, prefix string, n int) {
	s.t.Helper()
	l := s.waitLeader(id).w.byShard[id].leader
	for i := 0; n > 0; i++ {
		if name := fmt.Sprint(prefix, i); l.m.Owns(name) {
			n--
			if l.fast.table.Acquire(s.now, name, 1, 60*second, "fast", account) == nil {
				s.t.Fatalf("lock %s exceeds the share of %q", name, account)
			}
		}
	}
}

// startMovingLeader asks the leader of shard 1 for a transfer to the next node.
func (s *sim) startMovingLeader() (from, to *simNode) {
	from = s.waitLeader(1)
	to = s.nodes[int(from.id)%3]
	s.nextID++
	from.in.Calls = append(from.in.Calls, Call{ID: s.nextID, Shard: 1, TransferTo: to.id})
	return from, to
}

// moveLeader returns as soon as the next node is the ready leader of shard 1.
func (s *sim) moveLeader() (from, to *simNode) {
	s.t.Helper()
	from, to = s.startMovingLeader()
	s.until(5*second, "the transfer", func() bool { return s.leader(1) == to })
	return from, to
}

// intercept removes the messages that match from the network, and collects them in the form in which they would arrive.
func (s *sim) intercept(match func(*RaftMessage) bool) *[]RaftMessage {
	var taken []RaftMessage
	s.trace = func(n *simNode, _ *Input, out *Output) {
		out.Messages = slices.DeleteFunc(out.Messages, func(m RaftMessage) bool {
			if !match(&m) {
				return false
			}
			m.Peer = n.id
			taken = append(taken, m)
			return true
		})
	}
	return &taken
}

func unknownToRaft(m *RaftMessage) bool { return raftpb.MessageType_name[int32(m.Msg.GetType())] == "" }

func carriesFastLocks(m *RaftMessage) bool { return unknownToRaft(m) && len(m.Msg.Entries) > 0 }

// expectFastLocks checks that the leader of shard 1 soon has n fast locks, and that no other node has any.
func (s *sim) expectFastLocks(within Time, n int) {
	s.t.Helper()
	s.until(within, fmt.Sprintf("%d fast locks, all at the leader", n), func() bool {
		leader := s.leader(1)
		return leader != nil && leader.w.fastBudget.Locks == n && !slices.ContainsFunc(s.nodes, func(o *simNode) bool {
			return o != leader && o.up && o.w.fastBudget.Bytes.Used() != 0
		})
	})
}

func TestTransferKeepsFastLocks(t *testing.T) {
	s := newSim(t, 70, 3, 1)
	s.expectFast(1, fast.Acquire, "x", 1, true)
	end := s.now + 60*second
	s.run(20 * second)
	s.delay = func() Time { return 30 * milli }
	s.moveLeader()
	s.expectFast(1, fast.Acquire, "x", 2, false)
	h := s.do(1, 9, fastReq(fast.Describe, "x", 0)).GetFast().GetHolder()
	if h.GetClient() != "fast" || h.GetToken() != 1 || h.GetHeldForMs() < 20_000 || h.GetHeldForMs() > 21_000 {
		t.Errorf("the holder after the transfer is %v", h)
	}
	s.expectFastLocks(100*milli, 1)
	s.run(end - s.now - 2*milli)
	s.expectFast(1, fast.Acquire, "x", 2, false)
	s.run(40 * milli)
	s.expectFast(1, fast.Acquire, "x", 2, true)
}

// The results of all operations match those of one table, although the network delays, reorders and repeats messages.
func TestFastOperationsDuringTransfers(t *testing.T) {
	for seed := range uint64(2) {
		s := newSim(t, seed, 3, 1)
		const filler = 12_000 // several chunks
		s.fillFast(1, "", "filler/", filler)
		s.dup, s.delayMax = 0.3, 10*milli
		s.intercept(func(m *RaftMessage) bool { return unknownToRaft(m) && s.rng.IntN(20) == 0 })
		holders := map[string]uint64{}
		for i := range 2000 {
			if i%40 == 0 {
				s.startMovingLeader()
			}
			name, token := fmt.Sprint(s.rng.IntN(20)), 1+s.rng.Uint64N(2)
			verb := []fast.Verb{fast.Acquire, fast.Extend, fast.Release}[s.rng.IntN(3)]
			ok := holders[name] == token || verb == fast.Acquire && holders[name] == 0
			s.expectFast(1, verb, name, token, ok)
			if ok && verb == fast.Release {
				delete(holders, name)
			} else if ok {
				holders[name] = token
			}
		}
		s.expectFastLocks(5*second, filler+len(holders))
		if st, _ := s.leader(1).w.Status(1); st.Term < startTerm+20 {
			t.Fatalf("seed %d: only %d elections", seed, st.Term-startTerm)
		}
	}
}

func TestLateChunkRevivesNoFastLock(t *testing.T) {
	s := newSim(t, 71, 3, 1)
	s.expectFast(1, fast.Acquire, "x", 1, true)
	s.fillFast(1, "", "filler/", 12_000)
	chunks := s.intercept(carriesFastLocks)
	_, to := s.moveLeader()
	s.until(second, "a chunk", func() bool { return len(*chunks) > 0 })
	first := (*chunks)[0]
	repeat := func() {
		t.Helper()
		to.in.Messages = append(to.in.Messages, first)
		s.run(milli)
		s.expectFast(1, fast.Extend, "x", 1, false)
	}
	to.in.Messages = append(to.in.Messages, first)
	s.expectFast(1, fast.Release, "x", 1, true)
	s.trace = nil
	repeat() // during the fetch
	repeat() // after it
	s.moveLeader()
	s.moveLeader()
	s.run(second)
	s.intercept(carriesFastLocks)
	s.moveLeader()
	repeat() // during a fetch of a later term
}

func TestAbortedTransferKeepsFastLocks(t *testing.T) {
	s := newSim(t, 72, 3, 1)
	s.expectFast(1, fast.Acquire, "x", 1, true)
	late := s.intercept(func(m *RaftMessage) bool { return m.Msg.GetType() == raftpb.MsgTimeoutNow })
	from, to := s.startMovingLeader()
	call := s.nextID
	s.until(3*second, "the abort", func() bool { return s.results[call].Err != nil })
	s.expectFast(1, fast.Acquire, "y", 1, true)
	if s.leader(1) != from {
		t.Fatal("the leader has changed")
	}
	to.in.Messages = append(to.in.Messages, *late...)
	s.until(second, "the late election", func() bool { return s.leader(1) == to })
	s.expectFastLocks(100*milli, 2)
}

// The target deposes the leader and fails, so that the former leader or the third node wins.
func TestFastLocksFollowAnotherWinner(t *testing.T) {
	for _, reelected := range []bool{false, true} {
		s := newSim(t, 79, 3, 1)
		s.expectFast(1, fast.Acquire, "x", 1, true)
		s.run(second)
		s.intercept(func(m *RaftMessage) bool { return m.Msg.GetType() == raftpb.MsgVoteResp })
		from, to := s.startMovingLeader()
		s.run(50 * milli)
		to.crash()
		s.intercept(func(m *RaftMessage) bool {
			return m.Msg.GetType() == raftpb.MsgPreVote && (m.Peer == from.id) == reelected
		})
		if got := s.waitLeader(1) == from; got != reelected {
			t.Fatalf("re-elected: %v, want %v", got, reelected)
		}
		s.expectFast(1, fast.Extend, "x", 1, true)
		s.expectFastLocks(100*milli, 1)
	}
}

// A former leader's table is obsolete once another leader has served, even if that leader never fetched the table.
func TestObsoleteFastLocksStayDropped(t *testing.T) {
	s := newSim(t, 73, 3, 1)
	s.expectFast(1, fast.Acquire, "x", 1, true)
	s.intercept(unknownToRaft)
	from, to := s.moveLeader()
	s.expectFast(1, fast.Acquire, "x", 2, true)
	s.expectFast(1, fast.Release, "x", 2, true)
	s.trace = nil
	if from.w.fastBudget.Locks != 1 {
		t.Fatal("the former leader no longer has its table")
	}
	to.in.Calls = append(to.in.Calls, Call{ID: 1 << 40, Shard: 1, TransferTo: from.id})
	s.until(second, "the transfer back", func() bool { return s.leader(1) == from })
	s.expectFast(1, fast.Extend, "x", 1, false)
}

// A node of 0.1.0 drops the messages of a fetch, as a failed link does.
func TestTransferSucceedsWithoutFastLocks(t *testing.T) {
	s := newSim(t, 74, 3, 1)
	c := s.client(1, 10_000)
	c.mustAcquire("strict")
	s.expectFast(1, fast.Acquire, "x", 1, true)
	s.intercept(unknownToRaft)
	from, began := s.leader(1), s.now
	from.draining = true
	s.until(second, "the transfer", func() bool { return s.leader(1) != from })
	c.mustAcquire("another")
	if took := s.now - began; took > 150*milli {
		t.Errorf("a strict acquire completed after %v", took)
	}
	s.expectFast(1, fast.Acquire, "x", 2, true)
	if took := s.now - began; took > 1300*milli {
		t.Errorf("a fast acquire completed after %v", took)
	}
	s.until(3*second, "the drain", func() bool { return from.drained })
	s.expectFastLocks(milli, 1)
}

// Work that would cut a fetch short waits for its end.
func TestRoutineWorkAwaitsFastLocks(t *testing.T) {
	const locks = 60_000
	for name, work := range map[string]func(s *sim, from, to *simNode){
		"transfer": func(s *sim, _, _ *simNode) { s.moveLeader() },
		"drains": func(s *sim, from, to *simNode) {
			from.draining, to.draining = true, true
			s.until(5*second, "the first drain", func() bool { return from.drained })
			from.crash()
			from.start()
			s.until(5*second, "the second drain", func() bool { return to.drained })
			to.crash()
		},
		"handover": func(s *sim, _, to *simNode) {
			to.impairment = load.Slowed
			s.until(5*second, "the handover", func() bool { return s.leader(1) != to })
		},
		"migration": func(s *sim, _, _ *simNode) { s.migrate(7, 2, 1, lowerHalf(s.owned(2)[0])).finish(5 * second) },
		"removal":   func(s *sim, from, _ *simNode) { s.move(1, from.id, 0).finish() },
	} {
		t.Run(name, func(t *testing.T) {
			s := newSim(t, 75, 3, 2)
			s.waitLeader(2)
			s.fillFast(1, "", "filler/", locks)
			s.delay = func() Time { return 40 * milli }
			from, to := s.moveLeader()
			work(s, from, to)
			s.expectFastLocks(3*second, locks)
		})
	}
}

func TestLargeFastTableDelaysNoStrictLock(t *testing.T) {
	const locks = 300_000
	s := newSim(t, 76, 3, 1)
	c := s.client(1, 10_000)
	s.fillFast(1, "", "filler/", locks)
	began, last := s.now, map[NodeID]int{s.leader(1).id: locks}
	s.trace = func(n *simNode, _ *Input, _ *Output) {
		if added := n.w.fastBudget.Locks - last[n.id]; added > 12_000 {
			t.Fatalf("one step imported %d locks", added)
		}
		last[n.id] = n.w.fastBudget.Locks
	}
	_, to := s.moveLeader()
	c.mustAcquire("strict")
	if took := s.now - began; took > 30*milli || to.w.fastBudget.Locks == locks {
		t.Errorf("a strict acquire completed after %v and %d imports", took, to.w.fastBudget.Locks)
	}
	id := s.send(to, 9, 1, fastReq(fast.Acquire, fmt.Sprint("filler/", locks-1), 2))
	s.run(milli)
	if r := s.responses[id][0]; reason.Of(r.Failure) != reason.Frozen {
		t.Errorf("acquire of a lock that has not arrived: %v, want FROZEN", r)
	}
	s.expectFastLocks(second, locks)
}

// Chunks share a stream with appends, so the fetches of many shards must not fill that stream.
func TestFetchesShareOneWindow(t *testing.T) {
	const shards, locks = 8, 15_000
	s := newSim(t, 80, 3, shards)
	from := s.waitLeader(1)
	for _, id := range s.shards {
		s.nextID++
		n := s.waitLeader(id)
		n.in.Calls = append(n.in.Calls, Call{ID: s.nextID, Shard: id, TransferTo: from.id})
		s.until(second, "the gathering", func() bool { return s.leader(id) == from })
	}
	s.run(second)
	for _, id := range s.shards {
		s.fillFast(id, "", "filler/", locks)
	}
	s.delay, from.draining = func() Time { return 10 * milli }, true
	most := 0
	s.until(3*second, "the drain", func() bool {
		bytes := 0
		for _, p := range s.net {
			if carriesFastLocks(&p.m) {
				bytes += len(p.m.Msg.Entries[0].Data)
			}
		}
		most = max(most, bytes)
		return from.drained
	})
	if most > 512<<10 {
		t.Errorf("%d bytes were in flight", most)
	}
	s.expectFastLocks(second, shards*locks)
}

func TestFetchedFastLocksRespectShares(t *testing.T) {
	s := newSim(t, 77, 3, 1)
	s.fillFast(1, "greedy", "greedy/", 1000)
	s.fillFast(1, "modest", "modest/", 10)
	from, to := s.startMovingLeader()
	pool, modest := &to.w.fastBudget.Bytes, from.w.fastBudget.Bytes.UsedBy("modest")
	pool.Capacity = from.w.fastBudget.Bytes.Used() / 2
	s.run(second)
	if greedy := pool.UsedBy("greedy"); pool.UsedBy("modest") != modest || greedy == 0 || greedy > pool.Capacity*4/5 {
		t.Errorf("of %d bytes, the greedy account uses %d and the modest account %d, which had %d",
			pool.Capacity, greedy, pool.UsedBy("modest"), modest)
	}
	s.expectFast(1, fast.Acquire, "newcomer", 1, true)
}

// A hold must not reappear when its name migrates back after, or during, a fetch.
func TestTransferRevivesNoMigratedFastLock(t *testing.T) {
	for _, during := range []bool{false, true} {
		s := newSim(t, 78, 3, 2)
		s.waitLeader(1)
		s.waitLeader(2)
		half := lowerHalf(s.owned(1)[0])
		moves := s.nameIn(1, 0)
		for i := 1; !half.Contains(moves); i++ {
			moves = s.nameIn(1, i)
		}
		s.expectFast(1, fast.Acquire, moves, 1, true)
		s.migrate(7, 1, 2, half).finish(3 * second)
		chunks := s.intercept(func(m *RaftMessage) bool { return during && carriesFastLocks(m) })
		_, to := s.moveLeader()
		s.run(10 * milli)
		s.migrate(8, 2, 1, half).finish(3 * second)
		to.in.Messages = append(to.in.Messages, *chunks...)
		s.expectFast(1, fast.Extend, moves, 1, false)
	}
}
