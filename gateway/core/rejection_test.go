package core

import (
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// sendRejected sends an operation that the middleware has rejected, and returns the resulting events.
func (c *client) sendRejected(op *lockv1.SessionOp, f *lockv1.Failure) []*lockv1.SessionEvent {
	c.poll()
	c.w.step(Input{
		Kind: StreamFrame, Stream: c.id, Rejections: []*lockv1.Failure{f},
		Frame: &lockv1.SessionRequest{EchoMs: millis(c.w.now), Ops: []*lockv1.SessionOp{op}},
	})
	return c.poll()
}

func TestMiddlewareRejections(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c := w.open(1)
	denied := &lockv1.Failure{Code: int32(codes.PermissionDenied)}
	acquire := func(seq uint64, resent bool) *lockv1.SessionOp {
		return &lockv1.SessionOp{Op: &lockv1.SessionOp_Acquire{
			Acquire: &lockv1.AcquireOp{Seq: seq, Name: "a", Resent: resent},
		}}
	}
	for resent, want := range map[bool]codes.Code{false: codes.PermissionDenied, true: codes.Unavailable} {
		events := c.sendRejected(acquire(9, resent), denied)
		if len(events) != 1 || codes.Code(events[0].GetEnded().GetFailure().GetCode()) != want {
			t.Errorf("acquire with resent=%v: got %v, want code %v", resent, events, want)
		}
	}
	c.send(acquire(10, false))
	if events := c.sendRejected(acquire(10, false), denied); len(events) > 0 {
		t.Errorf("duplicate of an incomplete acquire: got %v", events)
	}
	cancel := &lockv1.SessionOp{Op: &lockv1.SessionOp_Cancel{Cancel: &lockv1.CancelOp{Seq: 10, Name: "a"}}}
	if events := c.sendRejected(cancel, denied); len(events) != 1 || events[0].GetCancelled().GetFailure() != denied {
		t.Errorf("cancel: got %v", events)
	}
	if w.streamEnded[c.id] {
		t.Fatal("the rejection of a lock operation ended the stream")
	}
	if c.sendRejected(c.renewOp(), denied); w.streamStatus[c.id] != denied {
		t.Errorf("renew: the stream's status is %v", w.streamStatus[c.id])
	}
}

func TestQuotaRejections(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c, n := w.open(1), w.nodes[0]
	c.hold(t, "held")
	over := fail(codes.ResourceExhausted, reason.QuotaExceeded, "", "", "")
	op := &lockv1.SessionOp{Op: &lockv1.SessionOp_Acquire{Acquire: &lockv1.AcquireOp{Seq: 9, Name: "a"}}}
	if e := c.sendRejected(op, over); len(e) != 1 || e[0].GetEnded().GetFailure() != over || len(n.in) > 0 {
		t.Fatalf("new acquire: got %v and %d requests", e, len(n.in))
	}

	// The leader decides on a resent acquire, but cannot rule out a copy that is still in flight.
	op.GetAcquire().Resent = true
	if e := c.sendRejected(op, over); len(e) > 0 || len(n.in) != 1 || n.in[0].OverQuota == nil {
		t.Fatalf("resent acquire: got %v and the requests %v", e, n.in)
	}
	id := n.in[0].Id
	n.in = nil
	w.step(Input{Kind: NodeFrame, Node: n.id, Response: &nodev1.ExchangeResponse{
		Responses: []*nodev1.Response{{Id: id, Failure: over}},
	}})
	if e := c.poll(); len(e) != 1 || codes.Code(e[0].GetEnded().GetFailure().GetCode()) != codes.Unavailable {
		t.Fatalf("resent acquire that the leader rejects: got %v", e)
	}

	// A flood of renewals is acknowledged once per tenth of the TTL.
	acks := 0
	for end := w.now + lockv1.DefaultTTL; w.now < end; w.run(10 * time.Millisecond) {
		events := slices.Concat(c.poll(), c.sendRejected(c.renewOp(), over))
		for _, e := range events {
			if e.GetRenewed() != nil {
				acks++
			}
		}
	}
	if acks < 8 || acks > 10 || w.streamEnded[c.id] {
		t.Errorf("%d renewals were acknowledged in one TTL; stream ended: %v", acks, w.streamEnded[c.id])
	}
}
