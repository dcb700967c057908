package loop

import (
	"context"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/inbox"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
)

var errStopped = &lockv1.Failure{Code: int32(codes.Unavailable), Message: "this gateway is stopping"}

// finalReply is the receiver of a stream of one call.
type finalReply chan core.Reply

func (f finalReply) put(s *core.StreamSend) bool {
	for _, r := range s.Replies {
		if !r.More {
			f <- r
		}
	}
	return true
}

// Call runs a stream of one call, and returns the final reply without calling the Handler's Finish. The end of ctx
// aborts the call.
func (l *Loop) Call(ctx context.Context, c *core.Call) core.Reply {
	reply := make(finalReply, 1)
	id := l.receivers.add(reply)
	defer l.receivers.remove(id)
	if d, ok := ctx.Deadline(); ok {
		c.Deadline = max(l.Now()+time.Until(d), 1)
	}
	from, account := new(inbox.Sender), c.Account()
	in := core.Input{Kind: core.StreamOpened, Stream: id, Caller: account, Calls: []*core.Call{c}, Last: true}
	l.postFor(from, in)
	// The core replies to an aborted call too. Returning early could drop a grant that was already queued, and its hold
	// would never be cancelled.
	stop := context.AfterFunc(ctx, func() {
		abort := &core.Call{ID: c.ID, Abort: true}
		l.postFor(from, core.Input{Kind: core.StreamFrame, Stream: id, Caller: account, Calls: []*core.Call{abort}})
	})
	defer stop()
	select {
	case r := <-reply:
		return r
	case <-l.done:
	}
	select {
	case r := <-reply:
		return r
	default:
		return core.Reply{Call: c, Failure: errStopped}
	}
}
