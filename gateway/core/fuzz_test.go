package core

import (
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// FuzzFrames checks that arbitrary client and node frames neither panic, nor leak, nor end another client's stream.
func FuzzFrames(f *testing.F) {
	open, text := &lockv1.OpenSessionRequest{Client: "c"}, tag{1, 101, 101}.String()
	nodeSeed, _ := proto.Marshal(&nodev1.ExchangeResponse{
		Responses: []*nodev1.Response{{
			Id: 1, Failure: reject(codes.Unavailable, reason.NotLeader).Failure,
			Leader: &nodev1.LeaderHint{Shard: 1, Term: 9, Node: 2},
		}, {Id: 2}},
		Renewed: []*nodev1.Renewed{{Number: 1, Unchanged: []byte{3}, Tags: []*nodev1.TagResult{{Entry: 7}}}},
		Hints:   []*nodev1.LossHint{{SessionId: make([]byte, 16)}},
	})
	for _, requests := range [][]any{
		{
			open, &lockv1.AcquireRequest{Seq: 1, Name: "x", WaitMs: new(uint64(5)), Poll: true},
			&lockv1.CancelRequest{Seq: 1, Name: "x"}, &lockv1.ReleaseRequest{Seq: 1, Name: "x", Token: 3},
			&lockv1.KeepAliveRequest{Tags: map[string]uint64{text: 1}, Holds: []*lockv1.HoldRef{{Name: "x", Token: 3}}},
			&lockv1.FastOp{Verb: fast.Acquire, Name: "x", Token: 1}, &lockv1.CloseSessionRequest{Tags: []string{text}},
		},
		{ // messages without fields
			open, nil, &lockv1.OpenSessionRequest{}, &lockv1.AttachRequest{}, &lockv1.AcquireRequest{},
			&lockv1.CancelRequest{}, &lockv1.ReleaseRequest{}, &lockv1.KeepAliveRequest{}, &lockv1.FastOp{},
			&lockv1.KeepAliveRequest{Holds: []*lockv1.HoldRef{{}}}, &lockv1.CloseSessionRequest{},
		},
	} {
		var c streamClient
		frame := new(lockv1.SessionRequest)
		for _, r := range requests {
			frame.Calls = append(frame.Calls, c.newCall(r))
		}
		seed, _ := proto.Marshal(frame)
		f.Add(seed, nodeSeed)
	}
	f.Fuzz(func(t *testing.T, clientBytes, nodeBytes []byte) {
		w := newSim(1, 2, 3)
		w.boot()
		other := w.open(7)
		w.step(Input{Kind: StreamOpened, Stream: 1})
		if frame := new(lockv1.SessionRequest); proto.Unmarshal(clientBytes, frame) == nil {
			w.step(Input{Kind: StreamFrame, Stream: 1, Frame: frame})
		}
		if frame := new(nodev1.ExchangeResponse); proto.Unmarshal(nodeBytes, frame) == nil {
			w.step(Input{Kind: NodeFrame, Node: 1, Response: frame})
		}
		w.settle()
		w.step(Input{Kind: StreamClosed, Stream: 1})
		if other.ended {
			t.Fatal("another client's stream ended")
		}
		w.settleFor(3 * lockv1.MaxTTL) // a background cancel ends before that
		w.checkNoLeaks(t)
	})
}
