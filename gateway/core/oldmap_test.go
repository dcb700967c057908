package core

import (
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// TestOldMapLosesNoHold closes a session through a gateway whose map still lists replicas on nodes that no
// longer host them. An empty Locate response from such a node must not count as "not registered".
func TestOldMapLosesNoHold(t *testing.T) {
	for seed := range uint64(30) {
		w := newSim(seed, 4, 3)
		w.boot()
		a := w.open(1)
		a.acquire("held", 0)
		w.settle()
		a.poll()
		w.step(Input{Kind: StreamClosed, Stream: a.id})
		w.settle()

		s := w.shards[hashShard(w, "held")]
		w.m = proto.CloneOf(w.m)
		w.m.Generation++
		w.m.Shards[s.id].Replicas = []*placementv1.Replica{{Id: s.leader, Node: s.leader}}
		a2 := &client{w: w, id: 9, names: a.names, tokens: map[uint64]uint64{}, pending: map[uint64]bool{}, finals: map[uint64]int{}, renew: a.renew, seq: a.seq}
		w.step(Input{Kind: StreamOpened, Stream: 9})
		a2.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Resume{Resume: &lockv1.ResumeOp{SessionId: a.str, StreamGen: 2}}}, a2.renewOp(),
			&lockv1.SessionOp{Op: &lockv1.SessionOp_Close{Close: &lockv1.CloseOp{}}})
		w.settle()
		w.step(Input{Kind: MapUpdate, Map: w.m, Router: hashRouter(len(w.shards))})
		w.settle()
		w.checkEmpty(t)
	}
}
