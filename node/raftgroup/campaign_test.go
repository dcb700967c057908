package raftgroup

import (
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/logstore"
	"go.etcd.io/raft/v3/raftpb"
)

// clockHost is a Host that only tells the time.
type clockHost struct{ now Time }

func (h *clockHost) Now() Time                  { return h.now }
func (*clockHost) NodeDown(NodeID) bool         { return false }
func (*clockHost) Persist(logstore.Append)      {}
func (*clockHost) Send(NodeID, *raftpb.Message) {}
func (*clockHost) Wake()                        {}
func (*clockHost) Log(int, string, ...any)      {}

// newVoter returns the first of three voters, in term 1.
func newVoter(t *testing.T, host Host) *Group {
	g, err := New(Config{Tick: 100 * time.Millisecond, ElectionTick: 10, HeartbeatTick: 2}, host,
		&logstore.ReplicaState{
			Replica: 1, HardState: logstore.HardState{Term: 1, Commit: 1},
			Base: logstore.Base{Index: 1, Term: 1, ConfState: &raftpb.ConfState{Voters: []uint64{1, 2, 3}}},
		}, []Peer{{Replica: 1, Node: 1}, {Replica: 2, Node: 2}, {Replica: 3, Node: 3}})
	if err != nil {
		t.Fatal(err)
	}
	return g
}

// responds steps a request and reports whether the member responds. Responses wait for a write.
func responds(g *Group, typ raftpb.MessageType, from, term uint64) bool {
	g.Step(&raftpb.Message{
		Type: &typ, From: &from, To: new(g.ID), Term: &term, Index: new(uint64(1)), LogTerm: new(uint64(1)),
	})
	return slices.ContainsFunc(g.Ready().Messages, func(m *raftpb.Message) bool { return len(m.Responses) > 0 })
}

// A paused leader resumes between the two rounds of an election. The candidate's term deposes it anyway.
func TestVoteAfterHeartbeat(t *testing.T) {
	g := newVoter(t, &clockHost{now: 1})
	if !responds(g, raftpb.MsgPreVote, 2, 2) {
		t.Fatal("the member ignored the PreVote")
	}
	responds(g, raftpb.MsgHeartbeat, 3, 1)
	if responds(g, raftpb.MsgPreVote, 2, 2) {
		t.Error("the member responded to a PreVote directly after its leader's heartbeat")
	}
	if !responds(g, raftpb.MsgVote, 2, 2) || g.Log.Hard.Vote != 2 {
		t.Error("the member did not vote for the winner of the PreVote")
	}
}

func TestVoterIgnoresPreVotesBriefly(t *testing.T) {
	host := &clockHost{now: 1}
	g := newVoter(t, host)
	if !responds(g, raftpb.MsgPreVote, 2, 2) || !responds(g, raftpb.MsgVote, 2, 2) {
		t.Fatal("the member ignored the first candidate")
	}
	host.now += g.ElectionTimeout()/2 - 1
	if responds(g, raftpb.MsgPreVote, 3, 3) {
		t.Error("the member responded to a rival directly after its vote")
	}
	host.now++
	if !responds(g, raftpb.MsgPreVote, 3, 3) {
		t.Error("the member still ignores the rival after half an election timeout")
	}
}

// ticksToPreVote ticks the member until it sends a PreVote, and returns 0 if it sends none within the limit.
func ticksToPreVote(g *Group, limit int) int {
	for i := range limit {
		g.Tick(&Budget{Campaigns: 1})
		if slices.ContainsFunc(g.Ready().Messages, func(m *raftpb.Message) bool {
			return m.GetType() == raftpb.MsgPreVote
		}) {
			return i + 1
		}
	}
	return 0
}

func TestCampaignInPlaceOfShorterLog(t *testing.T) {
	const beforeTimeout = 8 // ticks
	preVote := func(g *Group, index, term uint64) {
		g.Step(&raftpb.Message{
			Type: raftpb.MsgPreVote.Enum(), From: new(uint64(2)), To: new(g.ID), Term: new(g.Term + 1),
			Index: &index, LogTerm: &term,
		})
		g.Ready()
	}
	for name, c := range map[string]struct {
		history func(*Group)
		want    int
	}{
		"shorter log": {func(g *Group) { preVote(g, 0, 1) }, 1},
		"older log":   {func(g *Group) { preVote(g, 5, 0) }, 1},
		"equal log":   {func(g *Group) { preVote(g, 1, 1) }, 0},
		"live leader": {func(g *Group) { responds(g, raftpb.MsgHeartbeat, 3, 1); preVote(g, 0, 1) }, 0},
		"later vote":  {func(g *Group) { preVote(g, 0, 1); responds(g, raftpb.MsgVote, 3, 2) }, 0},
		"repetition":  {func(g *Group) { preVote(g, 0, 1); ticksToPreVote(g, 1); preVote(g, 0, 1) }, 0},
	} {
		g := newVoter(t, &clockHost{now: 1})
		c.history(g)
		if got := ticksToPreVote(g, beforeTimeout); got != c.want {
			t.Errorf("%s: the member campaigned after %d ticks, want %d (0 is never)", name, got, c.want)
		}
	}
}

// The host can tick between the PreVote and the next Ready, while Group.Lead still names the silent leader.
func TestCampaignInPlaceBeforeReady(t *testing.T) {
	g := newVoter(t, &clockHost{now: 1})
	responds(g, raftpb.MsgHeartbeat, 3, 1)
	g.leaderSilence = g.cfg.ElectionTick // ticks could reach raft's random timeout
	g.Step(&raftpb.Message{Type: raftpb.MsgPreVote.Enum(), From: new(uint64(2)), To: new(g.ID), Term: new(g.Term + 1)})
	if ticksToPreVote(g, 1) != 1 {
		t.Error("the member did not campaign")
	}
}
