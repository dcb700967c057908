package host

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Steps of migrations travel from the leader of the shard that names leave to that of
// the one that gets them. Names are frozen meanwhile: a step is sent when the loop
// has it, over a connection that is there, to whoever led last.
const (
	// stepsMax bounds the steps on their way from this node; a shard has one or two.
	stepsMax = 1024
	// stepPatience bounds the wait for one node's answer, stepLimit that for a step, each
	// with tripsMore round trips more. A source gives a slice up after a second, and as
	// many.
	stepPatience = 500 * time.Millisecond
	stepLimit    = time.Second
	tripsMore    = 4
	// unknownTrip is how far away another region counts until a node there has answered,
	// and longestTrip the most that a slow one does.
	unknownTrip = 300 * time.Millisecond
	longestTrip = time.Second
)

// steps are those on their way, and who was found to lead shards of which this node
// has no replica.
type steps struct {
	mu    sync.Mutex
	count int
	led   map[shard.ID]worker.NodeID
	// trips are what answers from other regions take, averaged over some.
	trips map[string]time.Duration
}

// begin counts a step; false: there are too many.
func (s *steps) begin() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.count >= stepsMax {
		return false
	}
	s.count++
	return true
}

// end uncounts one and notes who leads its shard; 0: nobody that is known.
func (s *steps) end(id shard.ID, leader worker.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.count--
	switch {
	case leader == 0:
		delete(s.led, id)
	case s.led == nil:
		s.led = map[shard.ID]worker.NodeID{id: leader}
	default:
		s.led[id] = leader
	}
}

func (s *steps) leader(id shard.ID) worker.NodeID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.led[id]
}

// took notes what an answer from a region took.
func (s *steps) took(region string, d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.trips == nil {
		s.trips = map[string]time.Duration{}
	}
	if s.trips[region] == 0 {
		s.trips[region] = d
	}
	s.trips[region] = min(s.trips[region]+(d-s.trips[region])/8, longestTrip)
}

// trip is how far away the shard is; 0: in this region, as are all its replicas.
func (n *Node) trip(id shard.ID) (region string, trip time.Duration) {
	m := n.placed.Load()
	region = placement.ShardByID(m, uint32(id)).GetRegion()
	if region == nodeOf(m, uint64(n.running.Load().node)).GetRegion() {
		return region, 0
	}
	n.steps.mu.Lock()
	defer n.steps.mu.Unlock()
	return region, cmp.Or(n.steps.trips[region], unknownTrip)
}

// carryStep takes a step to the leader of its shard, and the answer back to the
// loop. What fails is the worker's to repeat.
func (n *Node) carryStep(l *loop, s worker.MigrationStep) {
	answer := func(d worker.MigrationStepDone) {
		d.ID = s.ID
		l.post(func(in *worker.Input) { in.MigrationStepsDone = append(in.MigrationStepsDone, d) })
	}
	if !n.steps.begin() {
		answer(worker.MigrationStepDone{Err: worker.ErrOverloaded})
		return
	}
	n.work.Go(func() {
		_, trip := n.trip(s.Shard)
		ctx, cancel := context.WithTimeout(n.ctx, stepLimit+tripsMore*trip)
		defer cancel()
		d, leader := n.stepAtLeader(ctx, s)
		n.steps.end(s.Shard, leader)
		answer(d)
	})
}

// stepAtLeader asks the likely leader, then whom rejections name, then the other
// replicas of the shard, each node once. It returns who answered, too.
func (n *Node) stepAtLeader(ctx context.Context, s worker.MigrationStep) (worker.MigrationStepDone, worker.NodeID) {
	likely := n.leaders.get(s.Shard).Leader
	if likely == 0 {
		likely = n.steps.leader(s.Shard)
	}
	rejected := worker.MigrationStepDone{Err: worker.ErrNotLeader}
	var asked []worker.NodeID
	for ctx.Err() == nil {
		to := likely
		if to == 0 || slices.Contains(asked, to) {
			to = 0
			for _, r := range placement.ShardByID(n.placed.Load(), uint32(s.Shard)).GetReplicas() {
				if id := worker.NodeID(r.Node); to == 0 && !slices.Contains(asked, id) {
					to = id
				}
			}
		}
		if to == 0 {
			break
		}
		asked = append(asked, to)
		d := n.stepAt(ctx, to, s)
		switch {
		case errors.Is(d.Err, worker.ErrNotLeader):
			likely, rejected.Leader = d.Leader, d.Leader
		case errors.Is(d.Err, worker.ErrOutcomeUnknown):
			rejected.Err = d.Err // and what the others say changes nothing about that
		default:
			return d, to
		}
	}
	return rejected, 0
}

// stepAt asks one node, which may be this one.
func (n *Node) stepAt(ctx context.Context, to worker.NodeID, s worker.MigrationStep) worker.MigrationStepDone {
	region, trip := n.trip(s.Shard)
	ctx, cancel := context.WithTimeout(ctx, stepPatience+tripsMore*trip)
	defer cancel()
	if to == n.running.Load().node {
		return n.stepHere(ctx, s)
	}
	b := shard.Batch{Commands: []shard.Command{{Kind: s.Kind, Migration: s.Migration}}}
	q := &nodev1.MigrationStepRequest{ClusterId: n.clusterID(), Shard: uint32(s.Shard), Command: b.AppendTo(nil)}
	c, err := n.peerClient(uint64(to))
	if err != nil {
		return worker.MigrationStepDone{Err: worker.ErrNotLeader}
	}
	asked := time.Now()
	r, err := c.MigrationStep(ctx, q)
	switch status.Code(err) {
	case codes.OK:
		if trip > 0 {
			n.steps.took(region, time.Since(asked))
		}
		return worker.MigrationStepDone{Result: shard.Result{Status: shard.Status(r.Status), LimitName: r.LimitName, LimitValue: r.LimitValue,
			Migration: &shard.MigrationResult{Generation: r.Generation, Slice: shard.SliceState(r.Span), Read: r.Read, Chunks: r.Chunks}}}
	case codes.FailedPrecondition:
		return worker.MigrationStepDone{Err: worker.ErrNotLeader, Leader: worker.NodeID(leaderNamed(err))}
	case codes.ResourceExhausted:
		return worker.MigrationStepDone{Err: worker.ErrOverloaded}
	}
	return worker.MigrationStepDone{Err: worker.ErrOutcomeUnknown}
}

// stepHere asks this node's own replica.
func (n *Node) stepHere(ctx context.Context, s worker.MigrationStep) worker.MigrationStepDone {
	id, wait := n.waiting.begin()
	s.ID = id
	n.loops()[n.loopOf(s.Shard)].post(func(in *worker.Input) { in.MigrationSteps = append(in.MigrationSteps, s) })
	v, err := wait(ctx)
	if err != nil {
		return worker.MigrationStepDone{Err: worker.ErrOutcomeUnknown}
	}
	return v.(worker.MigrationStepDone)
}

// MigrationStep implements PeerService.
func (s peerService) MigrationStep(ctx context.Context, q *nodev1.MigrationStepRequest) (*nodev1.MigrationStepResponse, error) {
	if err := s.n.sameCluster(q.ClusterId); err != nil {
		return nil, err
	}
	b, err := shard.DecodeBatch(q.Command)
	if err != nil || len(b.Commands) != 1 || !slices.Contains([]shard.Kind{shard.KindBegin, shard.KindImport, shard.KindReject}, b.Commands[0].Kind) {
		return nil, status.Errorf(codes.InvalidArgument, "command must be one Begin, Import or Reject; it is another, or of a newer version: %v", err)
	}
	d := s.n.stepHere(ctx, worker.MigrationStep{Shard: shard.ID(q.Shard), Kind: b.Commands[0].Kind, Migration: b.Commands[0].Migration})
	switch {
	case errors.Is(d.Err, worker.ErrNotLeader):
		return nil, notLeading(&nodev1.LeaderHint{Shard: q.Shard, Node: uint64(d.Leader)})
	case errors.Is(d.Err, worker.ErrOverloaded):
		return nil, status.Error(codes.ResourceExhausted, d.Err.Error())
	case d.Err != nil:
		return nil, status.Error(codes.Unavailable, d.Err.Error())
	}
	h := d.Result.Migration
	return &nodev1.MigrationStepResponse{Status: uint32(d.Result.Status), Generation: h.Generation, Span: uint32(h.Slice), Read: h.Read, Chunks: h.Chunks,
		LimitName: d.Result.LimitName, LimitValue: d.Result.LimitValue}, nil
}

// moveNames asks the worker of the source.
func (n *Node) moveNames(ctx context.Context, q *nodev1.DriveMigrationRequest) (*nodev1.DriveMigrationResponse, error) {
	if err := n.sameCluster(q.ClusterId); err != nil {
		return nil, err
	}
	h := q.Migration
	id, wait := n.waiting.begin()
	ask := worker.DriveMigration{ID: id, Shard: shard.ID(h.GetFromShard()), Migration: h.GetId(), To: shard.ID(h.GetToShard()),
		Names: placement.DecodeSelectors(h.GetNames()), Stop: h.GetCancelReason() != ""}
	n.loops()[n.loopOf(ask.Shard)].post(func(in *worker.Input) { in.DriveMigration = append(in.DriveMigration, ask) })
	v, err := wait(ctx)
	if err != nil {
		return nil, status.FromContextError(err).Err()
	}
	a := v.(worker.NamesMoved)
	switch {
	case errors.Is(a.Err, worker.ErrNotLeader):
		return nil, notLeading(&nodev1.LeaderHint{Shard: h.GetFromShard(), Term: a.Term, Node: uint64(a.Leader)})
	case a.Err != nil:
		return nil, status.Error(codes.Unavailable, a.Err.Error())
	}
	return &nodev1.DriveMigrationResponse{LeaderNode: uint64(a.Leader), Term: a.Term, Moved: placement.EncodeSelectors(a.Moved), Completed: a.Over,
		NamesMoved: a.NamesMoved, Names: a.Names, BlockedOn: a.Waits}, nil
}

// DriveMigration implements PeerService.
func (s peerService) DriveMigration(ctx context.Context, q *nodev1.DriveMigrationRequest) (*nodev1.DriveMigrationResponse, error) {
	return s.n.moveNames(ctx, q)
}
