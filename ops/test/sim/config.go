package sim

import (
	"github.com/mortise-lock/mortise/node/worker"
)

// Config says what a world is made of. Unset fields get the value in brackets;
// those of faults mean none.
type Config struct {
	// Seed pins everything that is drawn.
	Seed uint64
	// Nodes [3], Workers per node [1], lock Shards [1], Gateways [Nodes],
	// Clients [0].
	Nodes, Workers, Shards, Gateways, Clients int
	// Regions [1] that the nodes are in, as many in each, and gateways and clients. Each
	// has Shards of its own.
	Regions int
	// Ways [40 ms] is what a frame takes longer from one region to another, by their
	// numbers, and WayJitter by how much more it may be.
	Ways      [maxRegions][maxRegions]Time
	WayJitter Time
	// Zones of each region that the nodes are in, the last one taking the rest; 0: none is known.
	Zones int
	// Embedded puts gateway i into the process of node i.
	Embedded bool
	// ClockPPM bounds the rate error of every process's clock, in millionths.
	ClockPPM int64
	// Latency [100 us] and Jitter [200 us] of every frame; Spikes is the part of
	// frames that take up to 400 ms longer.
	Latency, Jitter Time
	Spikes          float64
	// Sync is what a sync takes on average [1 ms]; StepTime what a step may
	// wait for its turn [50 us]; SnapshotTime what writing or sending a
	// snapshot may take [200 ms].
	Sync, StepTime, SnapshotTime Time
	// CPUCost multiplies the CPU time that steps of workers and gateways take: 1 is the calibrated core of cpu.go, 4 a
	// quarter of that core. With 0, steps take no time.
	CPUCost float64
	// Replicas per lock shard, 3 or 5 [as in a real cluster].
	Replicas int
	// NoHistory disables the history and every check that needs it, so that memory does not grow with the operations.
	NoHistory bool
	// RaftDrop and RaftDup are the parts of frames between nodes that are lost
	// or come twice; SnapDamage the part of snapshots damaged on their way.
	RaftDrop, RaftDup, SnapDamage float64
	// Driver lets the leader of the meta shard place shards. ReplaceAfter is when
	// replicas on dead nodes are replaced [by default]; CallLoss the part of the
	// driver's calls that are lost or come late.
	Driver       bool
	ReplaceAfter Time
	CallLoss     float64
	// StepLoss is the part of the commands from shard to shard that are lost, late or
	// doubled. Slice is how many names in use move at a time [by default].
	StepLoss float64
	Slice    int
	// Encode copies everything that crosses a wire through its encoding.
	Encode bool
	// Snapshots and Limits of the workers.
	Snapshots worker.SnapshotPolicy
	Limits    worker.Limits
	// Names in use by the workload [8].
	Names int
	// Load is the workload of the clients; Storm the faults. Nil: none.
	Load  *Load
	Storm *Storm
	// Tail is how long the clients go on after everything was healed, so that the
	// checks which only judge calm times see something.
	Tail Time
	// Trace gets a line for everything that happens.
	Trace func(line string)
}

func orDefault[T int | Time](v *T, d T) {
	if *v == 0 {
		*v = d
	}
}

func (c *Config) setDefaults() {
	orDefault(&c.Regions, 1)
	orDefault(&c.Nodes, 3*c.Regions)
	for i := range c.Ways {
		for j := range c.Ways[i] {
			orDefault(&c.Ways[i][j], 40*ms)
		}
	}
	orDefault(&c.Workers, 1)
	orDefault(&c.Shards, 1)
	orDefault(&c.Gateways, c.Nodes)
	orDefault(&c.Latency, 100*us)
	orDefault(&c.Jitter, 200*us)
	orDefault(&c.Sync, ms)
	orDefault(&c.StepTime, 50*us)
	orDefault(&c.SnapshotTime, 200*ms)
	orDefault(&c.Names, 8)
}

// Load says what the clients do by themselves.
type Load struct {
	// OpEvery is the mean time between two acquires of a client, HoldFor the
	// mean time that it keeps a lock.
	OpEvery, HoldFor Time
	// Parts of what a client begins: unary acquires, describes, what operators do
	// (lists, forced releases, revocations), sessions closed and opened anew,
	// acquires that are cancelled.
	Unary, Describe, Operate, Reopen, Cancel float64
	// Parts of acquires: with a lock-delay, with a longest hold, held for longer
	// than a TTL.
	LockDelay, MaxHold, LongHold float64
	// TTLs to draw from.
	TTLs []Time
}

// Stats count what happened in a run.
type Stats struct {
	Events, Steps, Ops, Grants, Queued, Cancels, Unary, KeepAlives, Describes, Lists, Forced, Writes uint64
	WritesRejected, Snapshots, Installed, Transfers, Stalls, Stale, DamageFound, MapChanges, Told    uint64
	Moves                                                                                            uint64
	// Slices of migrations by what became of them, and how long names waited for one
	// at most while nothing was broken.
	Slices [6]uint64
	Pause  Time
	// Alone is what a free name took at most in a region that was cut off.
	Alone  Time
	Failed [8]uint64
	LostBy [16]uint64
	Faults [faults]uint64
}

func (s *Stats) add(o *Stats) {
	for _, f := range []struct{ a, b *uint64 }{{&s.Events, &o.Events}, {&s.Steps, &o.Steps}, {&s.Ops, &o.Ops}, {&s.Grants, &o.Grants},
		{&s.Queued, &o.Queued}, {&s.Cancels, &o.Cancels}, {&s.Unary, &o.Unary}, {&s.KeepAlives, &o.KeepAlives}, {&s.Describes, &o.Describes},
		{&s.Lists, &o.Lists}, {&s.Forced, &o.Forced},
		{&s.Writes, &o.Writes}, {&s.WritesRejected, &o.WritesRejected}, {&s.Snapshots, &o.Snapshots}, {&s.Installed, &o.Installed},
		{&s.Transfers, &o.Transfers}, {&s.Stalls, &o.Stalls}, {&s.Stale, &o.Stale}, {&s.DamageFound, &o.DamageFound}, {&s.MapChanges, &o.MapChanges}, {&s.Told, &o.Told}, {&s.Moves, &o.Moves}} {
		*f.a += *f.b
	}
	s.Pause, s.Alone = max(s.Pause, o.Pause), max(s.Alone, o.Alone)
	for i := range s.Slices {
		s.Slices[i] += o.Slices[i]
	}
	for i := range s.Failed {
		s.Failed[i] += o.Failed[i]
	}
	for i := range s.LostBy {
		s.LostBy[i] += o.LostBy[i]
	}
	for i := range s.Faults {
		s.Faults[i] += o.Faults[i]
	}
}
