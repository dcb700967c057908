package relay

import (
	"context"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/peertable"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// padding has the size of Ethernet's MTU. It must not be modified.
var padding = make([]byte, 1500)

// Run probes the nodes until ctx is done.
func (p *Pool) Run(ctx context.Context) {
	var probes sync.WaitGroup
	defer probes.Wait()
	var began time.Time
	await.Every(ctx, peertable.ProbeInterval, func() {
		if time.Since(began) < peertable.ProbeInterval*3/4 {
			return // the previous round began late, and its probes would count as missed
		}
		began = time.Now()
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, probe := range p.table.Tick(p.now()) {
			address, method := p.route(p.byID[probe.Node], probe.Via, nodev1.ProbeService_Probe_FullMethodName)
			if cc, err := p.dial(connKey{address: address}); err == nil {
				probes.Go(func() { p.probe(ctx, cc, method, probe) })
			}
		}
		for _, id := range p.table.StartExaminations(p.now()) {
			address := p.byID[id].Address
			probes.Go(func() { p.examine(ctx, id, address) })
		}
	})
}

func (p *Pool) probe(ctx context.Context, cc *grpc.ClientConn, method string, probe peertable.Probe) {
	ctx, cancel := context.WithTimeout(ctx, peertable.ProbeTimeout)
	defer cancel()
	q, r := new(nodev1.ProbeRequest), new(nodev1.ProbeResponse)
	if probe.Padded {
		q.Padding = padding
	}
	if err := cc.Invoke(ctx, method, q, r, grpc.WaitForReady(true)); err != nil {
		// The call waits for a connection, so this code means that an established one has broken. A slow node cannot
		// cause that, because its kernel acknowledges the probes.
		if probe.Via == 0 && status.Code(err) == codes.Unavailable {
			p.closeSockets(probe.Node)
		}
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.table.Answered(p.now(), probe, r.State)
	switch e := p.byID[probe.Node]; {
	case e == nil:
	case probe.Via == 0:
		e.answered = p.now()
	case p.table.Via(e.ID) == 0:
		// The node may just have restarted. The relay must not win only because it reconnected sooner.
		if direct := p.conns[connKey{address: e.Address}]; direct != nil {
			direct.ResetConnectBackoff()
		}
	}
}

// Publish sets the state with which this pool's node answers probes, and returns the node's current view. It takes
// ownership of self.
func (p *Pool) Publish(self *nodev1.PeerState) peertable.View {
	p.mu.Lock()
	defer p.mu.Unlock()
	view := p.table.View(self)
	p.state.Store(self)
	return view
}

// ServeProbes makes a node's internal listener answer probes.
func (p *Pool) ServeProbes(s grpc.ServiceRegistrar) {
	nodev1.RegisterProbeServiceServer(s, probeServer{pool: p})
}

type probeServer struct {
	nodev1.UnimplementedProbeServiceServer
	pool *Pool
}

func (s probeServer) Probe(_ context.Context, q *nodev1.ProbeRequest) (*nodev1.ProbeResponse, error) {
	return &nodev1.ProbeResponse{Padding: q.Padding, State: s.pool.state.Load()}, nil
}
