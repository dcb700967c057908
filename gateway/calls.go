package gateway

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/internal/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// callTable maps each pending unary call to the channel on which its handler waits.
type callTable struct {
	mu    sync.Mutex
	calls map[core.CallID]chan core.CallResult
}

func (t *callTable) add(id core.CallID) chan core.CallResult {
	ch := make(chan core.CallResult, 1)
	t.mu.Lock()
	if t.calls == nil {
		t.calls = map[core.CallID]chan core.CallResult{}
	}
	t.calls[id] = ch
	t.mu.Unlock()
	return ch
}

func (t *callTable) remove(id core.CallID) {
	t.mu.Lock()
	delete(t.calls, id)
	t.mu.Unlock()
}

func (t *callTable) deliver(a *core.CallResult) {
	// Sending under mu means that once remove has returned, the result is either in the channel or never
	// sent. The channel is buffered, so the send does not block.
	t.mu.Lock()
	defer t.mu.Unlock()
	if ch := t.calls[a.Call]; ch != nil {
		delete(t.calls, a.Call)
		ch <- *a
	}
}

// lockCall handles a unary LockService call.
func (b backend) lockCall(
	ctx context.Context, caller api.Caller, method api.Method, req proto.Message,
) (api.Response, error) {
	arrived := time.Now()
	in := core.Input{Kind: core.CallStarted, Caller: caller.String(), Request: req}
	in.Owner = shard.OwnerOf(caller.Identity)
	in.OverQuota, in.FailFast = quota.Deferred(ctx), caller.FailFast
	if acquire, ok := req.(*lockv1.AcquireRequest); ok && acquire.RequestId == "" && acquire.Seq == 0 {
		var id [16]byte
		rand.Read(id[:]) // never fails
		acquire.RequestId, in.GeneratedID = hex.EncodeToString(id[:]), true
	}
	req.ProtoReflect().SetUnknown(nil) // a waiting call would retain unknown fields for up to a day
	result, err := b.runInLoop(ctx, in, proto.Size(req))
	if status.Code(err) == codes.Canceled && ctx.Err() != nil {
		err = status.FromContextError(ctx.Err()).Err()
	}
	if err != nil {
		return api.Response{}, err
	}
	msg, ok := result.(proto.Message)
	if !ok || !msg.ProtoReflect().IsValid() || msg.ProtoReflect().Type() != method.ResponseType() {
		return api.Response{}, status.Errorf(codes.Internal, "%s: unexpected response type from the node",
			method.Name())
	}
	if opened, ok := msg.(*lockv1.OpenSessionResponse); ok {
		b.g.logOpened(caller, opened)
	}
	resp := api.Response{Message: msg}
	if grant, ok := msg.(*lockv1.AcquireResponse); ok && grant.Granted {
		grant.LeaseUntilUnixMs = arrived.UnixMilli() + int64(grant.LeaseForMs)
		if in.GeneratedID {
			undelivered := core.Input{Kind: core.CallUndelivered, Caller: in.Caller, Owner: in.Owner, Request: req}
			resp.Undo = func() { b.g.loop.post(undelivered) }
		}
	}
	return resp, nil
}

// inboxAccount returns the account under which a unary call waits for the loop. The inputs of one account are served
// in order, so a caller's renewals have their own. A caller can thus take two shares of the inbox, which delays no
// other: an input that finds no room keeps its turn.
func inboxAccount(in core.Input) string {
	switch in.Request.(type) {
	case *lockv1.KeepAliveRequest, *lockv1.ExtendRequest:
		return in.Caller + renewalsSuffix
	}
	return in.Caller
}

// renewalsSuffix is part of no caller's name.
const renewalsSuffix = "\x00renewals"

// runInLoop posts a call of the given size in bytes to the core and waits for its result.
func (b backend) runInLoop(ctx context.Context, in core.Input, size int) (any, error) {
	g := b.g
	id := core.CallID(g.lastID.Add(1))
	results := g.calls.add(id)
	in.Call = id
	if d, ok := ctx.Deadline(); ok {
		in.Deadline = max(g.loop.now()+time.Until(d), 1)
	}
	from, account := new(sender), inboxAccount(in)
	g.loop.postFor(from, account, in, size)
	// The core responds to every call, even after the client has disconnected. Returning early could drop a grant
	// that was already queued, and its hold would never be cancelled.
	stop := context.AfterFunc(ctx, func() {
		g.loop.postFor(from, account, core.Input{Kind: core.CallDisconnected, Call: id}, 0)
	})
	defer stop()
	select {
	case r := <-results:
		return r.Response, r.Failure.Err()
	case <-g.ctx.Done():
		g.calls.remove(id)
	}
	select {
	case r := <-results:
		return r.Response, r.Failure.Err()
	default:
		return nil, errStopping
	}
}
