package gateway

import (
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

func TestFullInboxShedsOnlyFastOps(t *testing.T) {
	g, _ := start(t)
	l, out := newLoop(g), newClientOutbox() // the loop does not run, so its inbox only fills
	op := &lockv1.SessionOp{Op: &lockv1.SessionOp_Fast{Fast: &lockv1.FastOp{Id: 7}}}
	for range maxInboxFastOps / core.MaxFrameOps {
		l.shedFast(&lockv1.SessionRequest{Ops: slices.Repeat([]*lockv1.SessionOp{op}, core.MaxFrameOps)}, out)
	}
	renew := &lockv1.SessionOp{Op: &lockv1.SessionOp_Renew{Renew: &lockv1.RenewOp{Number: 1}}}
	frame := &lockv1.SessionRequest{Ops: []*lockv1.SessionOp{op, renew, op}}
	if l.shedFast(frame, out); len(frame.Ops) != 1 || frame.Ops[0] != renew {
		t.Errorf("the frame retains %v, want only the renewal", frame.Ops)
	}
	response, _, _ := out.take()
	if n := len(response.GetEvents()); n != 2 {
		t.Fatalf("%d operations were rejected, want 2", n)
	}
	if e := response.Events[1].GetFast(); e.Id != 7 || e.Failure.Detail.LimitName != "queued_fast_ops" {
		t.Errorf("rejection: %v", e)
	}
}
