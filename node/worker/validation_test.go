package worker

import (
	"bytes"
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// The worker validates requests independently of the gateway.
func TestInvalidRequests(t *testing.T) {
	s := newSim(t, 32, 1, 1)
	n := s.waitLeader(1)
	c := s.session("c", 60_000)
	withHeader := func(h *nodev1.SessionHeader) *nodev1.Request {
		q := c.acquireReq(1, "x", 0)
		q.GetAcquire().Header = h
		return q
	}
	bad := []*nodev1.Request{
		{},
		c.acquireReq(0, "x", 0),
		c.acquireReq(1, "", 0),
		c.acquireReq(1, "a\x00b", 0),
		c.acquireReq(1, "x", 1<<60),
		{Op: &nodev1.Request_Close{Close: &nodev1.CloseRegistration{}}},
		{Op: &nodev1.Request_Release{Release: &nodev1.Release{Name: "x", Id: &nodev1.AcquireId{Seq: 1}}}},
		{Op: &nodev1.Request_ForceRelease{ForceRelease: &nodev1.ForceRelease{
			Name: "x", Reason: strings.Repeat("x", shard.MaxText+1)}}},
		withHeader(nil),
		withHeader(&nodev1.SessionHeader{SessionId: make([]byte, 16), Client: "c", TtlMs: 10_000}),
		withHeader(&nodev1.SessionHeader{SessionId: []byte("short"), Client: "c", TtlMs: 10_000}),
		withHeader(&nodev1.SessionHeader{SessionId: c.session[:], Client: "c", TtlMs: 1}),
		withHeader(&nodev1.SessionHeader{SessionId: c.session[:], TtlMs: 10_000}),
		{Op: &nodev1.Request_Locate{Locate: &nodev1.Locate{}}},
	}
	for i, q := range bad {
		id := s.send(n, 1, 1, q)
		s.run(20 * milli)
		if rs := s.responses[id]; len(rs) != 1 || rs[0].GetFailure().GetDetail().GetField() == "" {
			t.Errorf("request %d: %v, want a rejection that names the field", i, rs)
		}
	}
	if r := s.send(n, 1, 77, c.acquireReq(1, "x", 0)); true {
		s.run(20 * milli)
		if f := s.responses[r][0].Failure; f.GetDetail().GetReason() != reason.NotLeader {
			t.Errorf("unknown shard: %v", f)
		}
	}
}

// New rejects inconsistent stored state.
func TestDamagedState(t *testing.T) {
	s := newSim(t, 33, 3, 1)
	n := s.nodes[0]
	base := func() Replica {
		m, err := shard.Restore(bytes.NewReader(n.files["initial-1"]))
		if err != nil {
			t.Fatal(err)
		}
		st := *n.disk[1]
		st.Base.Index, st.HardState = startIndex, logstore.HardState{Term: 5, Commit: 10}
		st.Entries = nil
		return Replica{
			Shard: 1, Replica: st.Replica, State: st, Machine: m, Peers: []Peer{{Replica: st.Replica, Node: 1}},
		}
	}
	for name, breakIt := range map[string]func(*Replica){
		"":                  func(*Replica) {},
		"commit beyond log": func(r *Replica) { r.State.HardState.Commit = 11 },
		"commit below base": func(r *Replica) { r.State.HardState.Commit = 9 },
		"state of another index": func(r *Replica) {
			r.State.Base.Index = 11
			r.State.HardState.Commit = 11
		},
		"gap": func(r *Replica) {
			r.State.Entries = []*raftpb.Entry{{Index: new(uint64(12)), Term: new(uint64(5))}}
		},
		"foreign replica": func(r *Replica) { r.Replica++ },
		"not in the map":  func(r *Replica) { r.Peers = nil },
	} {
		r := base()
		breakIt(&r)
		_, err := New(Config{Node: 1, Replicas: []Replica{r}})
		if (err == nil) != (name == "") {
			t.Errorf("%q: %v", name, err)
		}
	}
}
