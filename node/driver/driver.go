package driver

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Env is how a driver reaches its cluster. All functions may be called by any
// goroutine; errors are those of gRPC.
type Env struct {
	// Node is the id of this one.
	Node uint64
	// Term is that in which this node leads the meta shard; 0: it does not.
	Term func() uint64
	// Map is the newest map that has applied here, and closes a channel when there
	// is a newer one; nil: there is none yet.
	Map func() (*placementv1.Map, <-chan struct{})
	// Propose changes the map. INVALID_ARGUMENT: a rule forbids it.
	Propose func(context.Context, placement.Command) (*placementv1.Map, error)
	// Load, SetMembers, DriveMigration, CountNames and Transfer ask a node, which may be this
	// one.
	Load           func(ctx context.Context, node uint64) (*nodev1.LoadResponse, error)
	SetMembers     func(ctx context.Context, node uint64, q *nodev1.SetMembersRequest) (*nodev1.SetMembersResponse, error)
	DriveMigration func(ctx context.Context, node uint64, q *nodev1.DriveMigrationRequest) (*nodev1.DriveMigrationResponse, error)
	CountNames     func(ctx context.Context, node uint64, q *nodev1.CountNamesRequest) (*nodev1.CountNamesResponse, error)
	Transfer       func(ctx context.Context, node uint64, shard uint32, to uint64) error
	// Now is a clock that only rises; nil: the time since New.
	Now func() time.Duration
	// Every is the pause between two rounds of reports; unset: a second.
	Every time.Duration
	// Logger hears every event; nil: nobody does.
	Logger *slog.Logger
}

// Driver is one node's. Its methods may be called by any goroutine.
type Driver struct {
	env  Env
	wake chan struct{}
	// work are the goroutines of offices.
	work sync.WaitGroup

	mu     sync.Mutex
	office *office       // nil while this node does not lead the meta shard
	turned time.Duration // when turn was last called
	made   int           // plans, of all offices
}

// New makes a driver that does nothing until Run.
func New(env Env) *Driver {
	if env.Now == nil {
		start := time.Now()
		env.Now = func() time.Duration { return time.Since(start) }
	}
	if env.Every == 0 {
		env.Every = time.Second
	}
	if env.Logger == nil {
		env.Logger = slog.New(slog.DiscardHandler)
	}
	return &Driver{env: env, wake: make(chan struct{}, 1)}
}

// Wake makes the driver look around at once: the leader of the meta shard has
// changed. It never waits.
func (d *Driver) Wake() {
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

// Run drives until the context ends. Once.
func (d *Driver) Run(ctx context.Context) {
	round := time.NewTicker(d.env.Every)
	defer round.Stop()
	next := time.NewTimer(0)
	defer next.Stop()
	defer d.work.Wait()
	defer d.end()
	due := false
	for {
		m, moved := d.env.Map()
		if wait, busy := d.turn(ctx, m, due); busy {
			next.Reset(wait)
		}
		due = false
		select {
		case <-ctx.Done():
			return
		case <-d.wake:
		case <-moved:
		case <-next.C:
		case <-round.C:
			due = true
		}
	}
}

func (d *Driver) end() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.office != nil {
		d.office.cancel()
		d.office = nil
	}
}

// turn begins and ends offices and does what is due in the present one. busy: it
// wants to be called again after wait.
func (d *Driver) turn(ctx context.Context, m *placementv1.Map, round bool) (wait time.Duration, busy bool) {
	term := d.env.Term()
	d.mu.Lock()
	defer d.mu.Unlock()
	now := d.env.Now()
	// A driver that stood still has heard nobody meanwhile, which says nothing about
	// them: it listens anew before it believes in anybody's silence.
	stood := now-d.turned >= load.Absence
	d.turned = now
	if d.office != nil && (d.office.term != term || stood) {
		d.env.Logger.Info("this node does not place shards any more", "term", d.office.term)
		d.office.cancel()
		d.office = nil
	}
	if term == 0 || m == nil {
		return 0, false
	}
	if d.office == nil {
		d.env.Logger.Info("this node places shards from now on", "term", term)
		d.office = newOffice(ctx, d, term)
		round = true
	}
	return d.office.turn(m, round), true
}

// inOffice calls f with the present office.
func (d *Driver) inOffice(f func(*office) error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.office == nil || d.env.Term() != d.office.term {
		return status.Error(codes.Unavailable, "this node does not lead the meta shard; ask again")
	}
	m, _ := d.env.Map() // who changed it sees the change
	d.office.follow(m)
	return f(d.office)
}

// Leads says whether this node places shards now.
func (d *Driver) Leads() bool { return d.inOffice(func(*office) error { return nil }) == nil }
