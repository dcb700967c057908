package sim

import (
	gwcore "github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

// Config describes a simulated cluster. Zero fields take the default in brackets; a zero fault probability
// disables that fault.
type Config struct {
	// Seed determines all random choices of the simulator.
	Seed     uint64
	Nodes    int // in all regions together [3 per region]
	Workers  int // per node [1]
	Shards   int // lock shards per region [1]
	Gateways int // in all regions together [one per node]
	Clients  int // in all regions together [0]
	// Regions is the number of regions [1]. Nodes, gateways and clients are spread over them.
	Regions int
	// WANLatency is the additional one-way latency by source and destination region [40 ms]. WANJitter is the
	// maximum random addition to it.
	WANLatency [maxRegions][maxRegions]Time
	WANJitter  Time
	// Zones is the number of zones per region. Each has one node, except that the last has all remaining
	// nodes. With 0, nodes have no zone.
	Zones int
	// Embedded puts gateway i into the process of node i.
	Embedded bool
	// ClockPPM bounds the drift of each process's clock, in parts per million.
	ClockPPM int64
	// Clocks states which wall clocks may be wrong, and so which checks of check_tokens.go apply [none].
	Clocks Clocks
	// ClusterVersion is the initial cluster version [the newest]. If FinalizeAfter is set, an admin finalizes the
	// upgrade that long after the start of the fault phase.
	ClusterVersion uint32
	FinalizeAfter  Time
	// TokenFloor is the flag --token-floor of the initialization [the clock].
	TokenFloor uint64
	// Restore makes Run draw a restore; see Result.Restore.
	Restore bool
	// Latency [100 us] and Jitter [200 us] apply to every frame. Spikes is the fraction of frames that take
	// up to 400 ms longer.
	Latency, Jitter Time
	Spikes          float64
	Sync            Time // mean fsync latency [1 ms]
	StepTime        Time // maximum scheduling delay of an event loop step [50 us]
	SnapshotTime    Time // maximum time to write or send a snapshot [200 ms]
	// CPUCost multiplies the CPU time that steps of workers and gateways take. 1 applies the costs in cpu.go,
	// and 4 models a CPU that is four times slower. With 0, steps take no time.
	CPUCost float64
	// Replicas per lock shard, 3 or 5 [as in a real cluster].
	Replicas int
	// NoHistory disables the history and every check that needs it, so that memory does not grow with the operations.
	NoHistory bool
	// RaftDrop and RaftDup are the fractions of Raft frames that are dropped and duplicated. SnapCorruption
	// is the fraction of snapshots that are corrupted in transit.
	RaftDrop, RaftDup, SnapCorruption float64
	// Driver enables the placement driver.
	Driver bool
	// ReplaceAfter is the downtime after which a node's replicas are replaced [production default].
	ReplaceAfter Time
	// OverQuota is the fraction of acquires, cancels, releases and renewals that a gateway treats as over quota.
	OverQuota float64
	// CallLoss is the fraction of the placement driver's RPCs that are lost or delayed.
	CallLoss float64
	// StepLoss is the fraction of MigrationStep RPCs between shards that are lost, delayed or duplicated.
	StepLoss float64
	// SpanNames is the number of locks per migration span [production default].
	SpanNames int
	// Encode deep-copies or re-encodes network messages, so that sender and receiver share no memory.
	Encode bool
	// Snapshots and Limits are passed to the configuration of every worker.
	Snapshots worker.SnapshotPolicy
	Limits    worker.Limits
	// ShardLimits are the limits and retention periods of every lock shard.
	ShardLimits shard.Limits
	// SmallGateway, if set, has the limits of the first gateway. The other gateways have the defaults.
	SmallGateway gwcore.Limits
	// Names is the number of locks in the workload [8].
	Names int
	// Load is the clients' workload and Faults the mix of random faults. The function Run needs both;
	// scenarios may leave them nil.
	Load   *Load
	Faults *FaultMix
	// Tail is how long the workload continues after all faults are healed. Some checks apply only to such
	// fault-free periods.
	Tail Time
	// Trace, if set, receives the trace of the run line by line.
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
	for i := range c.WANLatency {
		for j := range c.WANLatency[i] {
			orDefault(&c.WANLatency[i][j], 40*ms)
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
	c.ShardLimits.Retention = c.ShardLimits.Retention.WithDefaults()
}

// Load describes the clients' random workload.
type Load struct {
	// OpInterval is the mean time between two operations of a client, and HoldFor the mean duration of a
	// hold.
	OpInterval, HoldFor Time
	// Fractions of operations that are unary acquires, Describe calls, admin calls (see randomAdminOp)
	// and session reopens. The remaining operations are stream acquires.
	Unary, Describe, Admin, Reopen float64
	// Multiplex is the fraction of the scripts' calls that are sent on a lasting stream instead of in a unary request.
	Multiplex float64
	// Fast is the fraction of operations that are accompanied by one in the fast tier.
	Fast float64
	// Cancel is the fraction of stream acquires that the client tries to cancel.
	Cancel float64
	// Fractions of acquires that set a lock-delay, set a maximum hold time, and hold for more than two TTLs.
	LockDelay, MaxHold, LongHold float64
	// MinHold is the fraction of exclusive acquires with a minimum hold, and Value that of all acquires with a value.
	MinHold, Value float64
	// Reserve is the fraction of acquires that make, claim or compete with a reservation.
	Reserve float64
	// CheckToken is the fraction of grants whose token is checked, before or after the release.
	CheckToken float64
	// Watch is the fraction of operations that are accompanied by a series of blocking Describes, and SetLimit by a
	// change of the limits. With SetLimit, some acquires omit their limit, and even seeds have more counted locks.
	Watch, SetLimit float64
	// Pool is the fraction of operations that are accompanied by a call of a pool, or by a wait at one of its names.
	Pool float64
	// Suspend is the fraction of stream acquires whose holds can be suspended, for up to a minute.
	Suspend float64
	// TTLs are the session TTLs to choose from.
	TTLs []Time
}

// Stats holds the counters of a run.
type Stats struct {
	Events, Steps, Ops, Grants, Queued, Cancels, Unary, KeepAlives, Describes, Lists, Forced, Writes uint64
	WritesRejected, Snapshots, Installed, Transfers, ProcessPauses, Stale, CorruptDisks, MapChanges  uint64
	Operators, NamedHolds                                                                            uint64
	// FastLosses counts the extends of fast locks that found the hold gone.
	FastGrants, FastLosses uint64
	// Spans counts the state transitions of migration spans, by new state.
	Spans [shard.SpanActive + 1]uint64
	// MaxFreeze is the longest time that a migration span was frozen in a fault-free period.
	MaxFreeze Time
	// MaxLocalGrant is the highest latency of an uncontended local acquire during a region partition.
	MaxLocalGrant Time
	// ExcusedLosses counts the holds that were lost under an exception to P12.
	ExcusedLosses [numExceptions]uint64
	// WatchedCalls counts the calls whose completion was checked, and SurvivingHolds the holds that were kept for a TTL
	// after a failure that P12 covers.
	WatchedCalls, SurvivingHolds uint64
	// PromptCalls counts the calls that met the limit for an undisturbed cluster.
	PromptCalls uint64
	// JudgedExpiries counts the holds of dead clients that ended while P4 applied to them, and DegradedExpiries those
	// of them whose shard had a failed replica or link at that time.
	JudgedExpiries, DegradedExpiries uint64
	// TimedGrants counts the grants that check_tokens.go has seen, and UntimedGrants those of them without a known
	// proposal. RestoredGrants counts those that had to exceed a grant which only the original history has.
	TimedGrants, UntimedGrants, RestoredGrants uint64
	RepeatedHeartbeats                         uint64
	Failed                                     [8]uint64
	LostBy                                     [16]uint64
	Faults                                     [numFaults]uint64
	// Paths counts the rare paths of coverage.go.
	Paths [numPaths]uint64
}

func (s *Stats) add(o *Stats) {
	for _, f := range []struct{ a, b *uint64 }{
		{&s.Events, &o.Events}, {&s.Steps, &o.Steps}, {&s.Ops, &o.Ops}, {&s.Grants, &o.Grants},
		{&s.Queued, &o.Queued}, {&s.Cancels, &o.Cancels}, {&s.Unary, &o.Unary},
		{&s.KeepAlives, &o.KeepAlives}, {&s.Describes, &o.Describes}, {&s.Lists, &o.Lists},
		{&s.Forced, &o.Forced}, {&s.Writes, &o.Writes}, {&s.WritesRejected, &o.WritesRejected},
		{&s.Snapshots, &o.Snapshots}, {&s.Installed, &o.Installed}, {&s.Transfers, &o.Transfers},
		{&s.ProcessPauses, &o.ProcessPauses}, {&s.Stale, &o.Stale}, {&s.CorruptDisks, &o.CorruptDisks},
		{&s.MapChanges, &o.MapChanges}, {&s.Operators, &o.Operators}, {&s.NamedHolds, &o.NamedHolds},
		{&s.WatchedCalls, &o.WatchedCalls}, {&s.SurvivingHolds, &o.SurvivingHolds},
		{&s.JudgedExpiries, &o.JudgedExpiries}, {&s.DegradedExpiries, &o.DegradedExpiries},
		{&s.RepeatedHeartbeats, &o.RepeatedHeartbeats}, {&s.PromptCalls, &o.PromptCalls},
		{&s.TimedGrants, &o.TimedGrants}, {&s.UntimedGrants, &o.UntimedGrants}, {&s.RestoredGrants, &o.RestoredGrants},
		{&s.FastGrants, &o.FastGrants}, {&s.FastLosses, &o.FastLosses},
	} {
		*f.a += *f.b
	}
	s.MaxFreeze, s.MaxLocalGrant = max(s.MaxFreeze, o.MaxFreeze), max(s.MaxLocalGrant, o.MaxLocalGrant)
	for i := range s.Spans {
		s.Spans[i] += o.Spans[i]
	}
	for i := range s.ExcusedLosses {
		s.ExcusedLosses[i] += o.ExcusedLosses[i]
	}
	for i := range s.Failed {
		s.Failed[i] += o.Failed[i]
	}
	for i := range s.LostBy {
		s.LostBy[i] += o.LostBy[i]
	}
	for i := range s.Paths {
		s.Paths[i] += o.Paths[i]
	}
	for i := range s.Faults {
		s.Faults[i] += o.Faults[i]
	}
}
