package gateway

import (
	"context"
	"slices"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// maxInboxFastOps bounds the fast operations in the loop's inbox, where they delay the inputs of strict sessions.
const maxInboxFastOps = 8192

// shedFast counts the fast operations of a frame that is about to be posted. Those that exceed maxInboxFastOps are
// removed from the frame and rejected, so that a flood costs time in its own stream's reader and not in the loop.
func (l *loop) shedFast(f *lockv1.SessionRequest, out *clientOutbox) {
	isFast := func(op *lockv1.SessionOp) bool { return op.GetFast() != nil }
	var n int64
	for _, op := range f.Ops {
		if isFast(op) {
			n++
		}
	}
	if n == 0 || len(f.Ops) > core.MaxFrameOps || l.fastOps.Add(n) <= maxInboxFastOps {
		return
	}
	rejection, events := core.LimitReached("queued_fast_ops", maxInboxFastOps), make([]*lockv1.SessionEvent, 0, n)
	for _, op := range f.Ops {
		if isFast(op) {
			l.g.metrics.tiers.countFast(&core.FastOutcome{Verb: op.GetFast().Verb, Failure: rejection})
			events = append(events, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Fast{
				Fast: &lockv1.FastEvent{Id: op.GetFast().Id, Failure: rejection}}})
		}
	}
	f.Ops = slices.DeleteFunc(f.Ops, isFast)
	l.g.metrics.sent(events)
	out.put(&core.StreamSend{Time: uint64(l.now().Milliseconds()), Events: events})
}

// runFast executes an operation on Config.FastBackend in the background. The core bounds the operations in progress.
func (g *Gateway) runFast(call core.FastCall) {
	go func() {
		ctx, cancel := context.WithTimeout(g.ctx, core.FastTimeout)
		defer cancel()
		e := &lockv1.FastEvent{Id: call.ID, External: true}
		if result, err := g.cfg.FastBackend.Do(ctx, call.Op); err != nil {
			e.Failure = fast.BackendFailure(err)
		} else {
			e.Ok, e.Holder = result.OK, result.Holder
		}
		g.loop.post(core.Input{Kind: core.FastDone, Fast: e})
	}()
}
