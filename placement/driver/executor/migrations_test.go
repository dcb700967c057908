package executor

import (
	"fmt"
	"slices"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/shard"
)

// migrationHarness runs an executor against a fake source leader that migrates an eighth of the names per second.
type migrationHarness struct {
	t         *testing.T
	machine   *placement.Machine
	e         *Executor
	now       time.Duration
	responses []Response

	leader uint64
	left   int // eighths of the names still to migrate
	since  time.Duration
	// extraNames is added to the count of migrated locks.
	extraNames uint64
	chunks     uint32
	// lose is the number of requests still to drop.
	lose  int
	waits string
	polls []time.Duration
	// uninformed is the number of nodes that report no map.
	uninformed int
	// records holds the times of the executor's proposals.
	records []time.Duration
}

func newMigrationHarness(t *testing.T) *migrationHarness {
	var infos []*placementv1.Node
	for i := range 3 {
		infos = append(infos, &placementv1.Node{
			Name: fmt.Sprint("n", i+1), Address: fmt.Sprintf("n%d:1", i+1), Region: "eu",
		})
	}
	m, err := placement.InitialMap("00112233445566778899aabbccddeeff", infos, 2, 0)
	if err != nil {
		t.Fatal(err)
	}
	machine, err := placement.NewMachine(m, 0)
	if err != nil {
		t.Fatal(err)
	}
	w := &migrationHarness{t: t, machine: machine, e: New(), leader: 2, left: 8}
	w.apply(&placementv1.BeginMigrationCommand{
		Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, FromShard: 1, Names: m.Shards[1].Owns,
		BootstrapNode: 1, Actor: "ann",
	})
	return w
}

func (w *migrationHarness) apply(c placement.Command) {
	w.t.Helper()
	data, err := placement.EncodeCommand(c)
	if err != nil {
		panic(err)
	}
	if res, err := w.machine.Apply(w.machine.Applied()+1, 1, data); err != nil ||
		res.Rejected != nil {
		w.t.Fatalf("%T%+v: %v %v", c, c, err, res.Rejected)
	}
}

// grow gives the new shard its replicas.
func (w *migrationHarness) grow() {
	w.apply(&placementv1.BeginMoveCommand{Shard: 3, Join: []uint64{2, 3}, Actor: "ann"})
	w.apply(&placementv1.EndMoveCommand{Operator: 2})
}

// run advances time by d. A non-zero second argument is the interval at which the executor is replaced, as in
// a failover.
func (w *migrationHarness) run(d, change time.Duration) {
	w.t.Helper()
	began := w.now
	for w.now < began+d && len(w.machine.Map().Migrations) > 0 {
		if change > 0 && (w.now-began)/change != (w.now-began-50*time.Millisecond)/change {
			w.e, w.responses = New(), nil
		}
		loads := load.NewTracker(0)
		for _, n := range w.machine.Map().Nodes[w.uninformed:] {
			loads.Add(w.now, &nodev1.LoadResponse{Node: n.Id, MapGeneration: w.machine.Map().Generation})
		}
		out := w.e.Step(Input{Now: w.now, Map: w.machine.Map(), Loads: loads, Responses: w.responses})
		w.responses = nil
		for _, f := range out.Effects {
			switch {
			case f.DriveMigration != nil:
				if a, ok := w.driveMigration(f.Node, f.DriveMigration); ok {
					a.ID = f.ID
					w.responses = append(w.responses, a)
				}
			case f.Propose != nil:
				w.apply(f.Propose)
				w.records = append(w.records, w.now)
				w.responses = append(w.responses, Response{ID: f.ID})
			default:
				w.t.Fatalf("unexpected: %+v", f)
			}
		}
		w.now += 50 * time.Millisecond
	}
}

func (w *migrationHarness) driveMigration(node uint64, q *nodev1.DriveMigrationRequest) (Response, bool) {
	if w.lose > 0 {
		w.lose--
		return Response{}, false
	}
	if node != w.leader {
		return Response{Err: "not the leader", Leader: w.leader}, true
	}
	if len(w.polls) == 0 {
		w.since = w.now
	}
	w.polls = append(w.polls, w.now)
	all := placement.DecodeSelectors(q.Migration.Names)[0]
	if q.Migration.CancelReason == "" && w.waits == "" {
		w.left = min(w.left, max(0, 8-int((w.now-w.since)/time.Second)))
	}
	a := &nodev1.DriveMigrationResponse{
		LeaderNode: w.leader, Completed: w.left == 0 || q.Migration.CancelReason != "",
		NamesMoved: uint64(8-w.left) + w.extraNames, Names: 8,
		BlockedOn: w.waits, Chunks: w.chunks,
	}
	if w.left < 8 {
		all.HashLast = all.HashFirst + (all.HashLast-all.HashFirst)/8*uint64(8-w.left)
		if w.left == 0 {
			all = placement.DecodeSelectors(q.Migration.Names)[0]
		}
		a.Moved = placement.EncodeSelectors([]shard.Selector{all})
	}
	return Response{Migration: a}, true
}

// TestMigration checks that a migration waits for the destination's replicas, records progress periodically,
// and keeps polling the source across placement driver failovers.
func TestMigration(t *testing.T) {
	for _, change := range []time.Duration{0, 300 * time.Millisecond, 2500 * time.Millisecond} {
		t.Run(fmt.Sprint("new driver every ", change), func(t *testing.T) {
			w := newMigrationHarness(t)
			names := w.machine.Map().Migrations[0].Names
			w.run(5*time.Second, change)
			if len(w.polls) > 0 {
				t.Fatalf("source polled at %v, before the destination had replicas", w.polls)
			}
			w.grow()
			w.lose = 1
			w.run(30*time.Second, change)
			if len(w.machine.Map().Migrations) > 0 {
				t.Fatalf("not completed after %v: %v", w.now, w.machine.Map().Migrations)
			}
			m := w.machine.Map()
			if len(m.Shards[1].Owns) != 0 ||
				!shard.Covers(placement.Selectors(m.Shards[3]), placement.DecodeSelectors(names)[0]) {
				t.Errorf("got %v, want shard 3 to own all names of shard 1", m.Shards)
			}
			for i := 1; i < len(w.polls); i++ {
				if w.polls[i]-w.polls[i-1] > 2*time.Second {
					t.Errorf("source polled at %v, want gaps of at most 2s", w.polls)
				}
			}
			if n := len(w.records); change == 0 && (n < 3 || n > 5) {
				t.Errorf("got proposals at %v, want 3 to 5", w.records)
			}
		})
	}
}

// TestMigrationCanceled checks that the source must confirm even an early cancellation, and that migrated
// names stay at the destination.
func TestMigrationCanceled(t *testing.T) {
	w := newMigrationHarness(t)
	w.run(3*time.Second, 0)
	w.apply(&placementv1.CancelOperatorRequest{Operator: 1, Reason: "why"})
	w.run(5*time.Second, 0)
	if m := w.machine.Map(); len(m.Migrations) > 0 || len(w.polls) != 1 || len(m.Shards) != 3 {
		t.Errorf("early cancellation: got polls at %v and map %v, want one poll and no new shard", w.polls, m)
	}

	w = newMigrationHarness(t)
	w.grow()
	w.run(4*time.Second, 0)
	w.apply(&placementv1.CancelOperatorRequest{Operator: 1, Reason: "why"})
	w.run(5*time.Second, 0)
	if m := w.machine.Map(); len(m.Migrations) > 0 || len(m.Shards[1].Owns) != 1 || len(m.Shards[3].Owns) != 1 {
		t.Errorf("cancellation halfway: got %v, want both shards to own names", m)
	}
}

// TestMigrationStalls checks that a stalled migration reports why it is blocked and is canceled only
// after StallTimeout.
func TestMigrationStalls(t *testing.T) {
	for _, grown := range []bool{false, true} {
		w := newMigrationHarness(t)
		if grown {
			w.grow()
			w.waits = "no response"
		}
		w.run(StallTimeout-time.Second, 0)
		mig := w.machine.Map().Migrations[0]
		if p := w.e.MigrationStatus(w.now, w.machine.Map(), mig); mig.CancelReason != "" || p.Step != map[bool]string{
			false: StepUpReplicate + ": shard 3 has 1 of 3", true: StepBlocked + ": no response"}[grown] {
			t.Errorf("before the timeout: got %v, %+v; want a blocked, uncanceled migration", mig, p)
		}
		w.run(10*time.Second, 0)
		if m := w.machine.Map(); len(m.Migrations) > 0 {
			t.Errorf("migration remains after the timeout: %v", m.Migrations)
		}
	}
}

// TestLongRecords checks that progress too large for one command is split over several.
func TestLongRecords(t *testing.T) {
	w := newMigrationHarness(t)
	var moved []shard.Selector
	for i := range 3 * placement.MaxSelectors {
		first := uint64(i) << 20
		moved = append(moved, shard.Selector{HashFirst: first, HashLast: first + 1})
	}
	m := w.machine.Map()
	batch, all := unrecorded(m, m.Migrations[0], placement.EncodeSelectors(moved))
	if all || len(batch) != placement.MaxSelectors {
		t.Errorf("%d selectors, all %v", len(batch), all)
	}
	c := &placementv1.RecordMigrationCommand{Migration: 1, Moved: batch}
	if _, err := placement.EncodeCommand(c); err != nil {
		t.Error(err)
	}
	if batch, all = unrecorded(m, m.Migrations[0], placement.EncodeSelectors(slices.Clone(moved[:3]))); !all ||
		len(batch) != 3 {
		t.Errorf("%v, all %v", batch, all)
	}
}

// A migration starts only once a majority of the voters has a map that lists it.
func TestMigrationAwaitsMap(t *testing.T) {
	w := newMigrationHarness(t)
	w.grow()
	w.uninformed = 2
	w.run(5*time.Second, 0)
	m := w.machine.Map()
	if step := w.e.MigrationStatus(w.now, m, m.Migrations[0]).Step; len(w.polls) > 0 || step != StepAwaitMap {
		t.Fatalf("with one informed node of three: %d requests, step %q", len(w.polls), step)
	}
	w.uninformed = 1
	w.run(time.Second, 0)
	if len(w.polls) == 0 {
		t.Error("the migration did not start with two informed nodes of three")
	}
}

// TestLongMigration moves one lock or one chunk per minute, for longer than OperatorTimeout.
func TestLongMigration(t *testing.T) {
	for unit, advance := range map[string]func(*migrationHarness){
		"locks":  func(w *migrationHarness) { w.extraNames++ },
		"chunks": func(w *migrationHarness) { w.chunks++ },
	} {
		w := newMigrationHarness(t)
		w.grow()
		w.waits = "a slow link"
		for w.now < OperatorTimeout+StallTimeout {
			advance(w)
			w.run(time.Minute, 0)
			if len(w.records) > 0 {
				t.Fatalf("a migration that moves %s was canceled after %v", unit, w.records[0])
			}
		}
	}
}

// TestRestartedImportIsNoProgress has each new leader of the source send the same chunks again.
func TestRestartedImportIsNoProgress(t *testing.T) {
	w := newMigrationHarness(t)
	w.grow()
	w.waits = "a slow link"
	for w.now < 2*StallTimeout && len(w.records) == 0 {
		w.chunks = (w.chunks + 1) % 3
		w.run(10*time.Second, 0)
	}
	if len(w.records) == 0 {
		t.Errorf("the migration still keeps its locks frozen after %v", w.now)
	}
}
