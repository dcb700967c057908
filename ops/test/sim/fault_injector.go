package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// FaultMix configures the fault phase of a run.
type FaultMix struct {
	// Length is the duration of the phase, and Interval the mean time between two faults.
	Length, Interval Time
	// Weights are the relative frequencies of the kinds of faults; 0 disables a kind.
	Weights [numFaults]float64
	// Single lists further kinds of faults, which are injected one at a time, as P12 assumes.
	Single []Fault
	// MaxDuration bounds the duration of faults that do not choose their own.
	MaxDuration Time
	// DeathInterval is the mean time between two deaths of holders, or 0 for none. They are independent of the other
	// faults, so that the two overlap.
	DeathInterval Time
}

// injector injects faults into a World and undoes them.
type injector struct {
	w     *World
	phase *faultPhase // nil outside the fault phase
	// actors are the clients that the faults in fault_composite.go script.
	actors []*Client
	// freshNames counts the lock names that freshName has generated for those faults.
	freshNames int
	// proposals lists the commands of the proposeWithRetry calls for each key. Only the latest call keeps retrying.
	proposals map[worker.NodeID][]placement.Command
	// disaster is the disaster in progress, or nil. disasterDue is set while one is being staged, and disasters counts
	// them.
	disaster    *disaster
	disasterDue bool
	disasters   int
	// nextReplacement is the earliest time of the next FaultReplaceHost.
	nextReplacement Time
	// onFrozen, if set, is called once when the next migration span is frozen.
	onFrozen func(from, to shard.ID)
	// onSpanChange, if set, is called whenever a migration span changes its state in a shard.
	onSpanChange func(id, peer shard.ID)
	// dropStepResults is the set of source shards whose MigrationStep RPCs get no response. The step that
	// begins a migration is exempt.
	dropStepResults map[shard.ID]bool
}

// faultPhase is the state of a fault phase in progress.
type faultPhase struct {
	w           *World
	mix         *FaultMix
	totalWeight float64
	end         Time
	undo        []*repair
}

// repair undoes one fault, at most once.
type repair struct {
	done bool
	f    func()
}

func (w *World) countFault(f Fault) {
	w.stats.Faults[f]++
	if f != FaultHolderDeath && f != FaultTransfer {
		w.availability.disturbedAt = w.now
	}
}

// recordFault counts a fault and adds it to the history, whose time limits apply only to a healthy cluster. node is an
// index, or -1.
func (w *World) recordFault(f Fault, node int, note string) {
	w.countFault(f)
	w.record(history.Event{Kind: history.Fault, Client: -1, Node: node, Note: note})
}

func (in *injector) startPhase(c *FaultMix) {
	s := &faultPhase{w: in.w, mix: c, end: in.w.now + c.Length}
	for _, x := range c.Weights {
		s.totalWeight += x
	}
	in.phase = s
	if s.totalWeight > 0 {
		s.scheduleNext()
	}
	if len(c.Single) > 0 {
		s.scheduleSingle()
	}
	if c.DeathInterval > 0 {
		s.scheduleDeath()
	}
}

func (s *faultPhase) scheduleDeath() {
	s.w.after(s.w.exp(s.mix.DeathInterval), func() {
		if s.w.faults.phase == s {
			s.w.faults.killHolder()
			s.scheduleDeath()
		}
	})
}

func (s *faultPhase) scheduleNext() {
	s.w.after(s.w.exp(s.mix.Interval), func() {
		if s.w.now >= s.end || s.w.faults.phase != s {
			return
		}
		x := s.w.rng.Float64() * s.totalWeight
		for f, weight := range s.mix.Weights {
			x -= weight
			if x < 0 {
				s.w.faults.inject(Fault(f))
				break
			}
		}
		s.scheduleNext()
	})
}

// inject injects one fault with random parameters, unless the cluster's state rules it out.
func (in *injector) inject(kind Fault) {
	w := in.w
	def, maxDuration := faultTable[kind], in.phase.mix.MaxDuration
	f := faultArgs{kind: kind, duration: ms + w.upTo(maxDuration)}
	if w.rng.IntN(3) > 0 {
		f.duration = ms + w.upTo(maxDuration/8)
	}
	f.node = in.randomNode()
	switch {
	case def.inject == nil,
		def.needs == needsDriver && !w.cfg.Driver,
		def.needs == needsMember && (!w.cfg.Driver || f.node.id == 0 || f.node.dead),
		def.needs == needsRegions && w.cfg.Regions == 1:
		return
	case def.needs == needsRegions:
		f.duration, f.region = second+w.upTo(w.upTo(60*second)), w.rng.IntN(w.cfg.Regions)
	}
	if def.inject(in, f) {
		w.recordFault(kind, f.node.idx, def.name)
	}
}

// undoAfter calls f after d or at the end of the fault phase, whichever is first.
func (in *injector) undoAfter(d Time, f func()) *repair {
	r := &repair{f: f}
	if in.phase != nil {
		in.phase.undo = append(in.phase.undo, r)
	}
	in.w.after(d, r.run)
	return r
}

func (r *repair) run() {
	if !r.done {
		r.done = true
		r.f()
	}
}

// heal ends the fault phase, undoes its faults, and restarts all nodes and gateways that are not permanently
// lost.
func (in *injector) heal() {
	w := in.w
	if s := in.phase; s != nil {
		in.phase = nil
		for _, r := range s.undo {
			r.run()
		}
	}
	for _, n := range w.nodes {
		n.disk.stalled, n.disk.low, n.disk.full, n.disk.failing = false, false, false, false
		n.disk.extra, n.disk.corrupt = 0, nil
		n.crashIn = 0
		n.disk.unstall()
	}
	for _, p := range w.procs {
		p.resume()
	}
	for _, p := range slices.Clone(w.downHosts) {
		w.net.isolate(p.id, -1)
	}
	w.downHosts = nil
	for _, n := range w.nodes {
		n.restart()
	}
	for _, g := range w.gws {
		if !g.p.up && !w.isDeadNode(g.p) {
			g.p.boot()
			g.start()
		}
	}
	w.cfg.RaftDrop, w.cfg.RaftDup, w.cfg.SnapCorruption, w.cfg.Spikes, w.cfg.CallLoss, w.cfg.StepLoss = 0, 0, 0, 0, 0, 0
	w.ownership.healthyFrom = w.now + 20*second // faults delay messages by up to 15 s
	w.note(nil, "healed")
	w.record(history.Event{Kind: history.Healed, Client: -1, Node: -1})
}

// randomNode picks a node, with a bias towards leaders of lock shards.
func (in *injector) randomNode() *node {
	if in.w.rng.IntN(2) == 0 {
		if n := in.w.leader(pick(in.w, in.w.lockShards())); n != nil {
			return n
		}
	}
	return pick(in.w, in.w.nodes)
}

// randomReplicaNode picks a node that has a replica of the shard in the newest map, or any node if the shard has been
// removed since a fault was scheduled.
func (in *injector) randomReplicaNode(id shard.ID) *node {
	s := placement.ShardByID(in.w.maps.newest, uint32(id))
	if s == nil {
		return pick(in.w, in.w.nodes)
	}
	return in.w.byID[worker.NodeID(pick(in.w, s.Replicas).Node)]
}
