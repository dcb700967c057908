package loop

import (
	"context"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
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
	c.Bytes = callBytes(c)
	from, lane := new(sender), laneOf(c)
	in := core.Input{Kind: core.StreamOpened, Stream: id, Caller: c.Account(), Calls: []*core.Call{c}, Last: true}
	l.postFor(from, lane, in, c.Bytes)
	// The core replies to an aborted call too. Returning early could drop a grant that was already queued, and its hold
	// would never be cancelled.
	stop := context.AfterFunc(ctx, func() {
		abort := &core.Call{ID: c.ID, Abort: true}
		l.postFor(from, lane, core.Input{Kind: core.StreamFrame, Stream: id, Calls: []*core.Call{abort}}, 0)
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

// laneOf returns the account under which a call waits for the loop. The inputs of one account are served in order, so a
// caller's renewals have their own. A caller can thus take two shares of the inbox, which delays no other caller: an
// input that finds no room keeps its turn.
func laneOf(c *core.Call) string {
	if c.IsRenewal() {
		return c.Account() + renewalsSuffix
	}
	return c.Account()
}

// renewalsSuffix is part of no caller's name.
const renewalsSuffix = "\x00renewals"

const (
	// messageBytes is the charge for each call, and for each entry of a call's lists. An empty message takes two bytes
	// on the wire, but a whole struct in memory.
	messageBytes = 64
	// numberBytes estimates the encoding of a call without its strings.
	numberBytes = 32
)

// callBytes estimates the memory of a call and its work in the event loop. Decoding has discarded unknown fields,
// except among the options of an acquire. A valid session token is short, and costs the loop nothing.
func callBytes(c *core.Call) int {
	switch r := c.Request.(type) { // proto.Size is too slow for the frequent calls
	case *lockv1.AcquireRequest:
		if c.Session() != nil {
			return messageBytes + numberBytes + len(r.Name) + r.Options.EncodedSize() + len(r.RequestId)
		}
	case *lockv1.ReleaseRequest:
		if c.Session() != nil || r.SessionId == "" {
			return messageBytes + numberBytes + len(r.Name) + len(r.RequestId)
		}
	case *lockv1.KeepAliveRequest:
		return messageBytes*(1+len(r.Tags)+len(r.Holds)) + proto.Size(r)
	case *lockv1.CloseSessionRequest:
		return messageBytes*(1+len(r.Tags)+len(r.Names)) + proto.Size(r)
	}
	return messageBytes + proto.Size(c.Request)
}
