package gateway

import (
	"cmp"
	"context"
	"errors"
	"io"
	"strconv"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// clientTable holds the outboxes of the open session streams.
type clientTable struct {
	mu sync.Mutex
	m  map[core.StreamID]*clientOutbox
}

func (t *clientTable) add(id core.StreamID) *clientOutbox {
	o := newClientOutbox()
	t.mu.Lock()
	if t.m == nil {
		t.m = map[core.StreamID]*clientOutbox{}
	}
	t.m[id] = o
	t.mu.Unlock()
	return o
}

func (t *clientTable) remove(id core.StreamID) {
	t.mu.Lock()
	delete(t.m, id)
	t.mu.Unlock()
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

// frameMemory estimates the decoded size of a frame. An empty message takes two bytes on the wire but a whole struct
// in memory. A requested inventory counts as a message, for the time that it takes in the event loop. Decoding has
// discarded unknown fields.
func frameMemory(f *lockv1.SessionRequest) int {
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
		messages += len(op.GetRenew().GetKnown())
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
	ticker := time.NewTicker(writeTimeout / checks)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		t.mu.Lock()
		for _, o := range t.m {
			if n := o.sendChecks.Load(); n > checks {
				wake(o.slow)
			} else if n > 0 {
				o.sendChecks.CompareAndSwap(n, n+1)
			}
		}
		t.mu.Unlock()
	}
}

// serveSession runs a session stream with one reader and one writer goroutine. The handler itself does no blocking
// I/O, so it can always return, which makes gRPC unblock both goroutines.
func (b backend) serveSession(caller api.Caller, stream lockv1.LockService_SessionServer) error {
	g := b.g
	ready := g.Ready() && g.clients.count() < g.cfg.Limits.Streams
	header := metadata.Pairs(lockv1.ReadyHeader, strconv.FormatBool(ready))
	if err := stream.SendHeader(header); err != nil { // clients measure the RTT by this header
		return err
	}
	id := core.StreamID(g.lastID.Add(1))
	out := g.clients.add(id)
	defer g.clients.remove(id)
	defer out.close()
	g.loop.post(core.Input{Kind: core.StreamOpened, Stream: id, Owner: shard.OwnerOf(caller.Identity)})
	defer g.loop.post(core.Input{Kind: core.StreamClosed, Stream: id})
	ended := make(chan error, 2)
	go func() {
		for {
			f, err := stream.Recv()
			if err != nil {
				if errors.Is(err, io.EOF) {
					g.loop.post(core.Input{Kind: core.StreamHalfClosed, Stream: id})
					return
				}
				ended <- err
				return
			}
			g.metrics.received(f.Ops)
			out.waitForSpace()
			out.throttle.wait(stream.Context())
			g.loop.shedFast(f, out)
			in := core.Input{Kind: core.StreamFrame, Stream: id, Frame: f}
			if len(f.Ops) <= core.MaxFrameOps { // the core rejects a larger frame as a whole
				in.Rejections = api.Rejections(stream, f.Ops)
			}
			g.loop.postSized(in, frameMemory(f))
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
