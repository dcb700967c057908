package worker

import (
	"bytes"
	"testing"

	"github.com/mortise-lock/mortise/placement/load"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"go.etcd.io/raft/v3/raftpb"
)

// proposer.flush reuses its buffer, so raft must copy proposed data.
func TestProposalsAreCopied(t *testing.T) {
	s := newSim(t, 1, 1, 1)
	r := s.waitLeader(1).w.byShard[1]
	data := []byte("some bytes")
	if err := r.group.Raft.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(r.group.ID),
		Entries: []*raftpb.Entry{{Data: data}}}); err != nil {
		t.Fatal(err)
	}
	rd := r.group.Raft.Ready()
	got := rd.Entries[len(rd.Entries)-1].GetData()
	data[0] = 'X'
	if !bytes.Equal(got, []byte("some bytes")) {
		t.Fatal("raft keeps the proposer's buffer")
	}
}

// An overloaded shard rejects acquires with a retry delay, still admits releases, and recovers.
func TestFlowControl(t *testing.T) {
	s := newSim(t, 31, 3, 1, func(s *sim) {
		s.limits = Limits{PendingCommands: 100, BatchCommands: 20, InflightEntries: 2}
	})
	n := s.waitLeader(1)
	c := s.client(1, 60_000)
	name := s.nameIn(1, 1)
	token := c.mustAcquire(name)
	var ids []uint64
	for range 200 {
		c.seq++
		ids = append(ids, s.send(n, c.stream, 1, c.acquireReq(c.seq, s.nameIn(1, 2), 0)))
	}
	rel := s.send(n, c.stream, 1, &nodev1.Request{Op: &nodev1.Request_Release{Release: &nodev1.Release{
		Header: &nodev1.SessionHeader{Registration: c.reg, StreamGen: 1}, Id: &nodev1.AcquireId{Seq: 1}, Name: name,
		Token: token}}})
	s.run(second)
	rejected := 0
	for _, id := range ids {
		if len(s.responses[id]) != 1 {
			t.Fatalf("request %d: %v", id, s.responses[id])
		}
		if f := s.responses[id][0].Failure; f != nil {
			if d := f.Detail; d.Reason != reason.ShardOverloaded || d.RetryAfterMs == 0 ||
				d.LimitName != "pending_commands" {
				t.Fatalf("unexpected result: %v", f)
			}
			rejected++
		}
	}
	if rejected != 100 {
		t.Errorf("%d acquires rejected, want 100", rejected)
	}
	var first, next load.Report
	n.w.AddLoad(&first)
	n.w.AddLoad(&next)
	if !first.Overloaded || next.Overloaded {
		t.Errorf("overloaded: %t, then %t; want it in the first report only", first.Overloaded, next.Overloaded)
	}
	if s.responses[rel][0].GetDone() == nil {
		t.Errorf("the release got %v", s.responses[rel])
	}
	if r := n.w.byShard[1]; r.leader.proposer.pendingCommands != 0 || r.leader.proposer.pendingBytes != 0 {
		t.Errorf("idle shard has %d pending commands and %d bytes, want 0",
			r.leader.proposer.pendingCommands, r.leader.proposer.pendingBytes)
	}
}
