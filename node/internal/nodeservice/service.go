package nodeservice

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/exchange"
	"github.com/mortise-lock/mortise/node/internal/member"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/rollback"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/internal/workerpool"
	"github.com/mortise-lock/mortise/node/worker"
)

// Service implements NodeService: it owns the streams of the connected gateways. Lock order: mu, stream.mu,
// workerpool.Leaders.mu.
type Service struct {
	nodev1.UnimplementedNodeServiceServer
	proc    *process.Process
	maps    *storage.Maps
	leaders *workerpool.Leaders
	member  func() *member.Member
	leases  *rollback.LeaseFile

	callers      *callerCounts
	usage        usageLedger
	reports      gatewayReports
	slowGateways atomic.Uint64 // streams closed because their outbox overflowed

	mu      sync.RWMutex
	lastID  worker.StreamID
	streams map[worker.StreamID]*stream
}

// New returns a service that rejects calls while current returns nil.
func New(
	proc *process.Process, maps *storage.Maps, leaders *workerpool.Leaders, leases *rollback.LeaseFile,
	current func() *member.Member,
) *Service {
	return &Service{
		proc: proc, maps: maps, leaders: leaders, leases: leases, member: current,
		callers: newCallerCounts(proc.Config.Region), streams: map[worker.StreamID]*stream{},
	}
}

// stream is one gateway's Exchange call.
type stream struct {
	id     worker.StreamID
	cancel context.CancelCauseFunc
	wake   chan struct{}
	// frameDue makes the writer send a frame even if the outbox is empty.
	frameDue atomic.Bool

	mu     sync.Mutex
	outbox *exchange.Outbox
	// region and rtt are reported by the gateway. rtt is the minimum of its recent measurements.
	region string
	rtt    time.Duration

	version atomic.Pointer[placementv1.GatewayVersion] // nil before the first frame
}

type gatewayStream = rpc.Stream[nodev1.ExchangeRequest, nodev1.ExchangeResponse]

// Exchange implements NodeService.
func (ns *Service) Exchange(g nodev1.NodeService_ExchangeServer) error { return ns.Serve(g) }

// Disconnect ends all streams of a node that has failed.
func (ns *Service) Disconnect() {
	ns.mu.RLock()
	defer ns.mu.RUnlock()
	for _, s := range ns.streams {
		s.cancel(process.ErrStopping)
	}
}

// Serve runs a stream until it ends, or until the node stops or fails.
func (ns *Service) Serve(g gatewayStream) error {
	mb := ns.member()
	if ns.proc.Draining.Load() {
		return process.ErrStopping
	}
	if mb == nil {
		return process.ErrNoCluster
	}
	ctx, cancel := context.WithCancelCause(g.Context())
	defer cancel(nil)
	s := ns.addStream(cancel)
	defer ns.removeStream(s, mb.Workers)
	if ns.proc.Failed.Load() { // checked after addStream, so that disconnect cannot miss the stream
		return process.ErrStopping
	}
	// The time precedes the first response. If the reader took it, a suspension before its start would not age a frame.
	openedMS := ns.proc.UptimeMS()
	ns.proc.Work.Go(func() { cancel(ns.readLoop(g, s, mb, openedMS)) })
	return ns.writeLoop(ctx, g, s)
}

// addStream registers a stream and queues the current leaders for it.
func (ns *Service) addStream(cancel context.CancelCauseFunc) *stream {
	ns.mu.Lock()
	defer ns.mu.Unlock()
	ns.lastID++
	s := &stream{id: ns.lastID, cancel: cancel, wake: make(chan struct{}, 1),
		outbox: exchange.NewOutbox(func() uint64 { return ns.maps.Get().GetGeneration() })}
	s.outbox.PutLeaders(ns.leaders.Hints())
	await.Notify(s.wake)
	ns.streams[s.id] = s
	return s
}

func (ns *Service) removeStream(s *stream, workers *workerpool.Pool) {
	ns.mu.Lock()
	delete(ns.streams, s.id)
	ns.mu.Unlock()
	workers.PostAll(func(in *worker.Input) { in.StreamsClosed = append(in.StreamsClosed, s.id) })
}

// Deliver queues replies on their streams. It takes a stream's lock once per run of consecutive replies.
func (ns *Service) Deliver(rs []worker.Reply) {
	ns.mu.RLock()
	defer ns.mu.RUnlock()
	for len(rs) > 0 {
		k := 1
		for k < len(rs) && rs[k].Stream == rs[0].Stream {
			k++
		}
		if s := ns.streams[rs[0].Stream]; s != nil {
			s.mu.Lock()
			err := s.outbox.Put(rs[:k])
			s.mu.Unlock()
			if err != nil {
				ns.slowGateways.Add(1)
				s.cancel(err)
			}
			await.Notify(s.wake)
		}
		rs = rs[k:]
	}
}

// BroadcastLeaders queues leader hints on all streams.
func (ns *Service) BroadcastLeaders(hints []*nodev1.LeaderHint) {
	ns.mu.RLock()
	defer ns.mu.RUnlock()
	for _, s := range ns.streams {
		s.mu.Lock()
		s.outbox.PutLeaders(hints)
		s.mu.Unlock()
		await.Notify(s.wake)
	}
}

// SendIdleFrames sends a frame on every stream.
func (ns *Service) SendIdleFrames() {
	ns.mu.RLock()
	defer ns.mu.RUnlock()
	for _, s := range ns.streams {
		s.frameDue.Store(true)
		await.Notify(s.wake)
	}
}

func (ns *Service) writeLoop(ctx context.Context, g gatewayStream, s *stream) error {
	var sentKeys clusterkey.Keys
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-ns.proc.Ctx.Done():
			return process.ErrStopping
		case <-s.wake:
		}
		s.mu.Lock()
		batch := s.outbox.Take(s.frameDue.Swap(false))
		if batch.More {
			await.Notify(s.wake)
		}
		s.mu.Unlock()
		for f := batch.NextFrame(); f != nil; f = batch.NextFrame() {
			f.NodeTimeMs = ns.proc.UptimeMS()
			if keys := ns.proc.Config.ClusterKeys.Keys(); !slices.Equal(keys, sentKeys) {
				f.KeyCheck, sentKeys = keys.Check(), keys
			}
			if err := g.Send(f); err != nil {
				return err
			}
		}
	}
}

func (ns *Service) readLoop(g gatewayStream, s *stream, mb *member.Member, openedMS uint64) error {
	for first := true; ; first = false {
		f, err := g.Recv()
		if err != nil {
			return err
		}
		if first && f.ClusterId != "" && f.ClusterId != mb.ClusterID {
			return status.Errorf(codes.FailedPrecondition, "this node belongs to cluster %s, not %s",
				mb.ClusterID, f.ClusterId)
		}
		if v := f.Version; v != nil {
			if p, ok := peer.FromContext(g.Context()); ok && v.Name == "" {
				v.Name = p.Addr.String()
			}
			s.version.Store(v)
		}
		if err := exchange.CheckAge(f, openedMS, ns.proc.UptimeMS()); err != nil {
			return err
		}
		if f.Ping != 0 {
			s.mu.Lock()
			s.outbox.PutPong(f.Ping)
			s.mu.Unlock()
			await.Notify(s.wake)
		}
		ns.route(g.Context(), s, f, mb.Workers.Loops)
		ns.recordCallers(s, f)
	}
}

// route passes a frame's renewals and requests to the workers. ctx ends with the stream.
func (ns *Service) route(ctx context.Context, s *stream, f *nodev1.ExchangeRequest, loops []*workerpool.Loop) {
	// Renewals go first, because requests may block on a full inbox.
	if len(f.Renew.GetRenewals()) > 0 {
		for _, l := range loops {
			l.PostRenewals(worker.Renewals{Stream: s.id, Batch: f.Renew})
		}
	}
	if len(f.Requests) == 0 {
		return
	}
	ready, delayed, done := ns.leases.Observe(f.Requests)
	if len(delayed) > 0 {
		// Other requests may overtake these acquires, because the calls of a session have no order.
		ns.proc.Work.Go(func() {
			<-done
			if ctx.Err() == nil {
				s.post(delayed, loops)
			}
		})
	}
	s.post(ready, loops)
}

// post passes requests to the workers. It blocks while an inbox is full.
func (s *stream) post(requests []*nodev1.Request, loops []*workerpool.Loop) {
	routed := exchange.Route(s.id, requests, len(loops))
	if len(routed.Locates) > 0 {
		s.mu.Lock()
		s.outbox.ExpectLocates(routed.Locates, len(loops))
		s.mu.Unlock()
	}
	for i, rs := range routed.ByWorker {
		if len(rs) > 0 {
			loops[i].PostRequests(rs)
		}
	}
}

// recordCallers records the region, the RTT and the acquire statistics that a gateway reports in a frame.
func (ns *Service) recordCallers(s *stream, f *nodev1.ExchangeRequest) {
	if f.Region != "" || f.RttUs != 0 {
		s.mu.Lock()
		s.region = cmp.Or(f.Region, s.region)
		s.rtt = cmp.Or(time.Duration(f.RttUs)*time.Microsecond, s.rtt)
		s.mu.Unlock()
	}
	if len(f.Callers) > 0 {
		ns.callers.add(ns.proc.Uptime(), s.region, f.Callers) // only this goroutine writes s.region
	}
}
