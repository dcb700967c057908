package gateway

import (
	"cmp"
	"context"
	"errors"
	"io"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/placement/tenancy/share"
	"github.com/mortise-lock/mortise/proto/await"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// clientTable holds the outboxes of the open session streams.
type clientTable struct {
	mu sync.Mutex
	m  map[core.StreamID]*clientOutbox
	// byIdentity counts the streams in m. Without access control, their accounts are not known when they open.
	byIdentity share.Pool[string]

	backlogs backlogPool
}

func (t *clientTable) add(id core.StreamID, identity string) *clientOutbox {
	o := newClientOutbox(&t.backlogs)
	t.mu.Lock()
	if t.m == nil {
		t.m = map[core.StreamID]*clientOutbox{}
	}
	t.m[id] = o
	t.byIdentity.Charge(identity, 1)
	t.mu.Unlock()
	return o
}

func (t *clientTable) remove(id core.StreamID, identity string) {
	t.mu.Lock()
	delete(t.m, id)
	t.byIdentity.Charge(identity, -1)
	t.mu.Unlock()
}

// hasRoom predicts whether the core will admit another stream of an identity, which is "" without access control.
func (t *clientTable) hasRoom(identity string, limit int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	var own int64
	if identity != "" {
		own = t.byIdentity.UsedBy(identity)
	}
	return share.Admits(own, 1, int64(limit-len(t.m)))
}

func (t *clientTable) count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.m)
}

func (t *clientTable) deliver(g *Gateway, s *core.StreamSend) {
	t.mu.Lock()
	o := t.m[s.Stream]
	t.mu.Unlock()
	if o != nil {
		g.metrics.sent(s.Events)
		o.put(s)
	}
}

// frameSizer estimates the memory of a stream's decoded frames and their work in the event loop, in bytes.
type frameSizer struct {
	listed int // the length of the latest renewal's list
}

// size counts a message for each operation, because an empty one takes two bytes on the wire but a whole struct in
// memory. It also counts one for each shard of an inventory or a renewal, even if the frame does not repeat the
// list. Decoding has discarded unknown fields.
func (s *frameSizer) size(f *lockv1.SessionRequest) int {
	bytes, messages := 0, len(f.Ops)
	for _, op := range f.Ops {
		switch o := op.Op.(type) {
		case *lockv1.SessionOp_Acquire:
			bytes += numberBytes + len(o.Acquire.Name) + len(o.Acquire.Value)
		case *lockv1.SessionOp_Release:
			bytes += numberBytes + len(o.Release.Name)
		case *lockv1.SessionOp_Fast:
			bytes += numberBytes + len(o.Fast.Name)
		default:
			bytes += proto.Size(op)
		}
		if renew := op.GetRenew(); renew != nil {
			if !renew.Unchanged {
				s.listed = len(renew.Known)
			}
			messages += max(s.listed, len(renew.Known))
		}
		if inventory := op.GetInventory(); inventory != nil {
			const allShards = 1024 // an estimate
			messages += cmp.Or(len(inventory.Shards), allShards) + len(inventory.Since)
		}
	}
	return bytes + 64*messages
}

// writeTimeout is how long a Send may block before the client is disconnected.
const writeTimeout = 20 * time.Second

// disconnectSlowReaders ends the streams whose Send has blocked for at least writeTimeout, until ctx is done. One
// sweep is much cheaper than a timer for each stream.
func (t *clientTable) disconnectSlowReaders(ctx context.Context) {
	const checks = 2 // per writeTimeout
	await.Every(ctx, writeTimeout/checks, func() {
		t.mu.Lock()
		for _, o := range t.m {
			if n := o.sendChecks.Load(); n > checks {
				await.Notify(o.slow)
			} else if n > 0 {
				o.sendChecks.CompareAndSwap(n, n+1)
			}
		}
		t.mu.Unlock()
	})
}

// serveSession runs a session stream with one reader and one writer goroutine. The handler itself does no blocking
// I/O, so it can always return, which makes gRPC unblock both goroutines.
func (b backend) serveSession(caller api.Caller, stream lockv1.LockService_SessionServer) error {
	g := b.g
	ready := g.Ready() && g.clients.hasRoom(caller.Identity, g.cfg.Limits.Streams)
	header := metadata.Pairs(lockv1.ReadyHeader, strconv.FormatBool(ready))
	if err := stream.SendHeader(header); err != nil { // clients measure the RTT by this header
		return err
	}
	id := core.StreamID(g.lastID.Add(1))
	out := g.clients.add(id, caller.Identity)
	defer g.clients.remove(id, caller.Identity)
	defer out.close()
	name, from := caller.String(), new(sender)
	post := func(in core.Input, size int) {
		in.Stream = id
		g.loop.postFor(from, cmp.Or(out.currentAccount(), name), in, size)
	}
	post(core.Input{Kind: core.StreamOpened, Caller: name, Owner: shard.OwnerOf(caller.Identity)}, 0)
	defer post(core.Input{Kind: core.StreamClosed}, 0)
	ended := make(chan error, 2)
	go func() {
		var sizer frameSizer
		for {
			f, err := stream.Recv()
			if err != nil {
				if errors.Is(err, io.EOF) {
					post(core.Input{Kind: core.StreamHalfClosed}, 0)
					return
				}
				ended <- err
				return
			}
			g.metrics.received(f.Ops)
			out.waitForSpace()
			out.throttle.wait(stream.Context())
			in := core.Input{Kind: core.StreamFrame, Frame: f}
			if len(f.Ops) <= core.MaxFrameOps { // the core rejects a larger frame as a whole
				in.Rejections = api.Rejections(stream, f.Ops)
			}
			post(in, sizer.size(f))
		}
	}()
	go func() {
		for {
			f, end, failure := out.take()
			if f != nil {
				out.sendChecks.Store(1)
				err := stream.Send(f)
				out.sendChecks.Store(0)
				if err != nil {
					ended <- err
					return
				}
			}
			if end {
				ended <- failure.Err()
				return
			}
			if f != nil {
				continue
			}
			select {
			case <-out.wake:
			case <-stream.Context().Done():
				return
			}
		}
	}()
	select {
	case err := <-ended:
		return err
	case <-stream.Context().Done():
		return status.FromContextError(stream.Context().Err()).Err()
	case <-g.ctx.Done():
		return status.Error(codes.Unavailable, "this gateway is stopping; resume the session at another one")
	case <-out.slow:
		g.metrics.slowReaders.Inc()
		return status.Error(codes.ResourceExhausted,
			"the client reads its stream too slowly; resume the session on a new one")
	}
}
