package gateway

import (
	"context"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// runFast executes an operation on Config.FastBackend in the background. The core bounds the operations in progress.
func (g *Gateway) runFast(call core.FastCall) {
	go func() {
		ctx, cancel := context.WithTimeout(g.ctx, core.FastTimeout)
		defer cancel()
		reply := &core.FastReply{ID: call.ID}
		if result, err := g.cfg.FastBackend.Do(ctx, call.Op); err != nil {
			reply.Failure = fast.BackendFailure(err)
		} else {
			reply.Result = &lockv1.FastResult{Ok: result.OK, Holder: result.Holder}
		}
		g.loop.post(core.Input{Kind: core.FastDone, Fast: reply})
	}()
}
