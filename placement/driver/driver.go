package driver

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/await"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/controller"
)

// Env connects a Driver to its cluster. The functions must be safe for concurrent use and return gRPC status
// errors.
type Env struct {
	// Term returns the term in which this node leads the meta shard, or 0 if it is not the leader.
	Term func() uint64
	// Map returns the node's current map, or nil, and a channel that is closed when the map changes.
	Map func() (*placementv1.Map, <-chan struct{})
	// Propose commits a map change and returns the resulting map. It returns INVALID_ARGUMENT if the change
	// violates a placement rule, and ErrNotLeader unless this node leads the meta shard.
	Propose func(context.Context, placement.Command) (*placementv1.Map, error)
	// Load, SetMembers, DriveMigration, CountNames and Transfer call the given node, which may be the local
	// one.
	Load           func(ctx context.Context, node uint64) (*nodev1.LoadResponse, error)
	SetMembers     PeerCall[*nodev1.SetMembersRequest, *nodev1.SetMembersResponse]
	DriveMigration PeerCall[*nodev1.DriveMigrationRequest, *nodev1.DriveMigrationResponse]
	CountNames     PeerCall[*nodev1.CountNamesRequest, *nodev1.CountNamesResponse]
	Transfer       func(ctx context.Context, node uint64, q *placementv1.TransferLeaderRequest) error
	// ClusterStatus collects the status of all nodes.
	ClusterStatus func(context.Context, *placementv1.ClusterStatusRequest) (*placementv1.ClusterStatusResponse, error)
	// Now is a monotonic clock. The default is the time since New.
	Now func() time.Duration
	// RoundInterval overrides controller.RoundInterval.
	RoundInterval time.Duration
	// Logger receives all placement events. The default discards them.
	Logger *slog.Logger
}

// A PeerCall sends a request to a node.
type PeerCall[Q, R any] = func(ctx context.Context, node uint64, q Q) (R, error)

// ErrNotLeader means that a call had no effect, and must be made on the meta shard's leader.
var ErrNotLeader = status.Error(codes.Unavailable, "this node does not lead the meta shard; try again")

// Driver is a node's placement driver. It implements the calls of PlacementService that need the meta shard's leader;
// they return ErrNotLeader on other nodes. It is safe for concurrent use.
type Driver struct {
	placementv1.UnimplementedPlacementServiceServer
	env  Env
	node uint64 // set by Run
	wake chan struct{}
	// work tracks the goroutines of all terms.
	work sync.WaitGroup

	mu         sync.Mutex
	term       *leaderTerm // nil unless this node leads the meta shard
	lastPlanID int
}

// New returns a [Driver], which is inactive until Run is called.
func New(env Env) *Driver {
	if env.Now == nil {
		start := time.Now()
		env.Now = func() time.Duration { return time.Since(start) }
	}
	env.RoundInterval = cmp.Or(env.RoundInterval, controller.RoundInterval)
	if env.Logger == nil {
		env.Logger = slog.New(slog.DiscardHandler)
	}
	return &Driver{env: env, wake: make(chan struct{}, 1)}
}

// Wake schedules an immediate step, for example after a leader change in the meta shard. It does not block.
func (d *Driver) Wake() {
	await.Notify(d.wake)
}

// Run runs the placement driver of the given node until ctx is canceled and all its calls have returned. It must be
// called at most once.
func (d *Driver) Run(ctx context.Context, node uint64) {
	d.node = node
	round := await.Next(d.env.RoundInterval)
	next := time.NewTimer(0)
	defer next.Stop()
	defer d.work.Wait()
	defer d.endTerm()
	due := false
	for {
		m, mapChanged := d.env.Map()
		if wait, active := d.step(ctx, m, due); active {
			next.Reset(wait)
		}
		due = false
		select {
		case <-ctx.Done():
			return
		case <-d.wake:
		case <-mapChanged:
		case <-next.C:
		case <-round:
			round, due = await.Next(d.env.RoundInterval), true
		}
	}
}

func (d *Driver) endTerm() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.term != nil {
		d.term.cancel()
		d.term = nil
	}
}

// step creates or discards the controller as this node gains or loses the meta shard's leadership, and steps
// it. While a controller is active, step must be called again within the returned duration.
func (d *Driver) step(ctx context.Context, m *placementv1.Map, round bool) (wait time.Duration, active bool) {
	term := d.env.Term()
	d.mu.Lock()
	defer d.mu.Unlock()
	now := d.env.Now()
	if d.term != nil && d.term.ctl.Stale(term, now) {
		d.env.Logger.Info("placement driver stopped", "term", d.term.ctl.Term)
		d.term.cancel()
		d.term = nil
	}
	if term == 0 || m == nil {
		return 0, false
	}
	if d.term == nil {
		d.env.Logger.Info("placement driver started", "term", term)
		d.term, round = &leaderTerm{d: d, ctl: controller.New(term, now)}, true
		d.term.ctx, d.term.cancel = context.WithCancel(ctx)
	}
	return d.term.step(now, m, round), true
}

// withTerm calls f with d.mu held. It returns ErrNotLeader if this node does not lead the meta shard.
func (d *Driver) withTerm(f func(*leaderTerm) error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.term == nil || d.env.Term() != d.term.ctl.Term {
		return ErrNotLeader
	}
	m, _ := d.env.Map() // refresh the map, so that an admin request sees the changes of earlier ones
	d.term.ctl.SetMap(m)
	return f(d.term)
}

// Leads reports whether this node runs the active placement driver.
func (d *Driver) Leads() bool { return d.withTerm(func(*leaderTerm) error { return nil }) == nil }
