package core

import (
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

// TestResumeBesideSilentShard checks that an unreachable shard does not keep a resumed session from renewing
// and releasing its other holds. The close completes once that shard leaves the map.
func TestResumeBesideSilentShard(t *testing.T) {
	w := newSim(3, 4, 4)
	w.boot()
	name := ""
	for _, name = range []string{"a", "b", "c", "d"} {
		if hashShard(w, name) != 3 {
			break
		}
	}
	a := w.open(1)
	a.hold(t, name)
	w.down(w.nodes[3]) // which leads shard 4
	w.step(Input{Kind: StreamClosed, Stream: 1})
	begun := w.now
	b := &client{w: w, str: a.str, id: 9, names: a.names, tokens: a.tokens, pending: map[uint64]bool{}, finals: map[uint64]int{}, renew: a.renew, seq: a.seq}
	w.step(Input{Kind: StreamOpened, Stream: 9})
	b.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Resume{Resume: &lockv1.ResumeOp{SessionId: a.str, StreamGen: 2}}}, b.renewOp())
	for covered := 0; covered == 0; {
		w.run(10 * time.Millisecond)
		if w.now-begun > DefaultTTL/3 {
			t.Fatalf("no lease was renewed %v after the resume", w.now-begun)
		}
		for _, e := range b.poll() {
			covered += len(e.GetRenewed().GetAcks())
		}
	}

	b.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{}}})
	w.settle()
	w.checkEmpty(t)
	if w.endedSt[9] {
		t.Error("the close completed although the unreachable shard may have a registration")
	}
	w.m = proto.CloneOf(w.m)
	w.m.Generation++
	w.m.Shards = w.m.Shards[:4]
	w.step(Input{Kind: MapUpdate, Map: w.m, Router: hashRouter(3)})
	w.shards = w.shards[:3]
	w.settle()
	if !w.endedSt[9] || w.ends[9] != nil {
		t.Errorf("the stream did not end with OK after the shard left the map: %v", w.ends[9])
	}
	w.checkNoLeaks(t)
}
