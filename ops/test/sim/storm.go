package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// Fault is a kind of fault.
type Fault uint8

// Kinds of faults.
const (
	FaultCrash Fault = iota
	FaultCrashInStep
	FaultCrashSilent
	FaultPowerLoss // of all nodes
	FaultPause
	FaultLongPause
	FaultSuspend
	FaultPausedClient
	FaultSuspendedClient
	FaultPausedGateway
	FaultPartition
	FaultOneWay
	FaultClientCut
	FaultGatewayCut
	FaultSlowLink
	FaultStreamBreak
	FaultRaftDrop
	FaultRaftDup
	FaultSlowDisk
	FaultDiskStall
	FaultSyncFails
	FaultLowDisk
	FaultFullDisk
	FaultCorruptDisk
	FaultCorruptSnapshot
	FaultWipe
	FaultGatewayCrash
	FaultClientCrash
	FaultWallClock
	FaultTransfer
	FaultGracefulRestart
	FaultLeaderChangeAtExpiry // a lease about to end, and a leader change at that moment
	FaultIsolatedLeader       // a leader is cut off together with a gateway and clients
	FaultInheritedExpiry      // a leader dies when it has proposed to expire somebody
	FaultSwingVoter           // the one whose vote decides dies right after it voted
	FaultIsolatedHolder       // a holder is cut off with its gateway and its leader
	FaultTransferThenCrash    // a handover at a lease's end, and a leader's death after it
	FaultLateAcquire          // an acquire arrives after it was withdrawn elsewhere
	FaultMapChange            // the placement map changes
	FaultMoveReplica          // a replica is moved by hand
	FaultDrainNode            // a node drains by the map, and is active again
	FaultDecommission
	FaultJoin
	FaultReplaceNode          // a node is lost for good, and another one takes its place
	FaultPausedBalance        // the cluster's own changes are paused
	FaultLostCall             // a call of the driver is lost, or comes late
	FaultSplit                // a part of a shard's names goes to another
	FaultMerge                // all names of a shard go to another
	FaultIsolate              // a name gets a shard of its own
	FaultCancelMigration      // a migration is called off
	FaultLostStep             // a command from shard to shard is lost, late or doubled
	FaultDuringFreeze         // trouble while names are frozen
	FaultRegionCut            // a region and the others don't hear each other
	FaultRegionOneWay         // only one side hears the other
	FaultNoMetaQuorum         // regions are cut off so that the meta shard has no majority
	FaultLossyWAN             // the way between two regions is slow and loses packets
	FaultPin                  // a pin is set, changed or removed
	FaultPinFailover          // the driver dies while names go home
	FaultNewRegion            // a region without shards joins
	FaultMigratedWaiterExpiry // a wait goes to another shard, and its session expires in the old one
	FaultIdleAcquire          // an acquire in an idle registration races with a transfer or the client's death
	numFaults

	// numBasicFaults are those that one region has, too.
	numBasicFaults = FaultRegionCut
)

var faultNames = [numFaults]string{"crash", "crash within a step", "host lost without a word", "power loss of all", "short pause", "pause longer than a lease",
	"suspended host", "paused client", "suspended client", "paused gateway", "partition", "one-way partition", "client cut off", "gateway cut off", "slow link",
	"broken stream", "lost raft frame", "doubled raft frame", "slow disk", "stuck disk", "failed sync", "disk nearly full", "disk full", "damaged disk",
	"damaged snapshot transfer", "wiped disk", "gateway death", "client death", "wall clock jump", "leader transfer", "drained node", "leader change at a lease's end", "leader cut off with clients", "inherited expiry", "death of a swing voter",
	"holder cut off with its leader", "leader's death after a handover", "acquire that comes late", "change of the map",
	"replica moved by hand", "node put aside", "node decommissioned", "new node", "node lost and replaced", "balance paused", "lost or late call of the driver",
	"split shard", "merged shards", "isolated name", "migration called off", "lost, late or doubled step of a migration", "trouble while names are frozen",
	"region cut off", "region cut off one way", "regions without a majority of the meta shard", "slow and lossy way between regions",
	"pin changed in a region", "driver's death while names change their region", "new region",
	"wait that outlives its registration", "acquire in an idle registration"}

func (f Fault) String() string { return faultNames[f] }

// FaultMix configures the fault phase of a run.
type FaultMix struct {
	// Length is the duration of the phase, and Interval the mean time between two faults.
	Length, Interval Time
	// Weights are the relative frequencies of the kinds of faults; 0 disables a kind.
	Weights [numFaults]float64
	// MaxDuration bounds the duration of faults that do not choose their own.
	MaxDuration Time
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

func (w *World) countFault(f Fault) { w.stats.Faults[f]++ }

func (w *World) startPhase(c *FaultMix) {
	s := &faultPhase{w: w, mix: c, end: w.now + c.Length}
	for _, x := range c.Weights {
		s.totalWeight += x
	}
	w.phase = s
	if s.totalWeight > 0 {
		s.scheduleNext()
	}
}

func (s *faultPhase) scheduleNext() {
	s.w.after(s.w.exp(s.mix.Interval), func() {
		if s.w.now >= s.end || s.w.phase != s {
			return
		}
		x := s.w.rng.Float64() * s.totalWeight
		for f, weight := range s.mix.Weights {
			if x -= weight; x < 0 {
				s.w.inject(Fault(f))
				break
			}
		}
		s.scheduleNext()
	})
}

// undoAfter calls f after d or at the end of the fault phase, whichever is first.
func (w *World) undoAfter(d Time, f func()) *repair {
	r := &repair{f: f}
	if w.phase != nil {
		w.phase.undo = append(w.phase.undo, r)
	}
	w.after(d, r.run)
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
func (w *World) heal() {
	if s := w.phase; s != nil {
		w.phase = nil
		for _, r := range s.undo {
			r.run()
		}
	}
	for _, n := range w.nodes {
		n.disk.stalled, n.disk.low, n.disk.full, n.disk.extra, n.disk.failing, n.disk.corrupt = false, false, false, 0, false, nil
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

func (w *World) isDeadNode(p *proc) bool {
	return p.node >= 0 && w.nodes[p.node].dead
}

// allShards returns the shard IDs of the newest map in ascending order. The first is the meta shard.
func (w *World) allShards() []shard.ID {
	ids := make([]shard.ID, len(w.maps.newest.Shards))
	for i, s := range w.maps.newest.Shards {
		ids[i] = shard.ID(s.Id)
	}
	return ids
}

func (w *World) lockShards() []shard.ID { return w.allShards()[1:] }

func pick[T any](w *World, list []T) T { return list[w.rng.IntN(len(list))] }

// randomNode picks a node, with a bias towards leaders of lock shards.
func (w *World) randomNode() *node {
	if w.rng.IntN(2) == 0 {
		if n := w.leader(pick(w, w.lockShards())); n != nil {
			return n
		}
	}
	return pick(w, w.nodes)
}

// randomReplicaNode picks a node that has a replica of the shard in the newest map.
func (w *World) randomReplicaNode(id shard.ID) *node {
	return w.byID[worker.NodeID(pick(w, placement.ShardByID(w.maps.newest, uint32(id)).Replicas).Node)]
}

// leader returns the unpaused node that is the shard's ready leader in the highest term, or nil.
func (w *World) leader(id shard.ID) *node {
	var best *node
	var term uint64
	for _, n := range w.nodes {
		if !n.running() || n.p.paused {
			continue
		}
		if st, ok := n.loopOf(id).w.Status(id); ok && st.Ready && st.Term > term {
			best, term = n, st.Term
		}
	}
	return best
}

// inject makes one fault happen, if it can happen now.
func (w *World) inject(f Fault) {
	s := w.phase.mix
	stay := ms + w.upTo(s.MaxDuration)
	if w.rng.IntN(3) > 0 {
		stay = ms + w.upTo(s.MaxDuration/8)
	}
	n := w.randomNode()
	switch f {
	case FaultCrash, FaultCrashSilent:
		if !n.p.up {
			return
		}
		n.crash(f == FaultCrashSilent)
		if w.rng.IntN(3) == 0 {
			stay = ms + w.upTo(300*ms) // before anybody else is elected, or just then
		}
		w.undoAfter(stay, n.restart)
	case FaultCrashInStep:
		if !n.p.up || n.crashIn > 0 {
			return
		}
		n.crashIn, n.crashStage = 1+w.rng.IntN(40), w.rng.IntN(stages)
		return // counted when it happens
	case FaultPowerLoss:
		for _, n := range w.nodes {
			n.crash(false)
			w.undoAfter(50*ms+w.upTo(3*second), n.restart)
		}
	case FaultPause, FaultLongPause, FaultSuspend:
		if !n.p.up || n.p.paused {
			return
		}
		d := ms + w.upTo(2*second)
		if f != FaultPause {
			d = 2*second + w.upTo(40*second)
		}
		n.p.pause(f == FaultSuspend)
		w.undoAfter(d, n.p.resume)
	case FaultPausedClient, FaultSuspendedClient:
		if len(w.Clients) == 0 {
			return
		}
		c := pick(w, w.Clients)
		if c.p.paused || !c.p.up {
			return
		}
		c.p.pause(f == FaultSuspendedClient)
		w.undoAfter(ms+w.upTo(w.upTo(45*second)), c.p.resume)
	case FaultPausedGateway:
		g := pick(w, w.gws)
		if g.p.paused || !g.p.up {
			return
		}
		g.p.pause(w.rng.IntN(2) == 0)
		w.undoAfter(stay, g.p.resume)
	case FaultPartition:
		// Any minority, or a random half of everything.
		ids := map[int]bool{n.p.id: true}
		if len(w.nodes) >= 5 && w.rng.IntN(2) == 0 {
			ids[pick(w, w.nodes).p.id] = true
		}
		for _, p := range w.procs {
			if p.node < 0 && w.rng.IntN(2) == 0 {
				ids[p.id] = true
			}
		}
		for a := range w.procs {
			for b := range w.procs {
				if ids[a] != ids[b] {
					w.net.cutOneWay(a, b, 1)
				}
			}
		}
		size := len(w.procs)
		w.undoAfter(stay, func() {
			for a := range size {
				for b := range size {
					if ids[a] != ids[b] {
						w.net.cutOneWay(a, b, -1)
					}
				}
			}
		})
	case FaultOneWay:
		a, b := n.p.id, pick(w, w.procs).id
		if w.rng.IntN(2) == 0 {
			a, b = b, a
		}
		if a == b {
			return
		}
		w.net.cutOneWay(a, b, 1)
		w.undoAfter(stay, func() { w.net.cutOneWay(a, b, -1) })
	case FaultIsolatedLeader:
		l := w.leader(pick(w, w.lockShards()))
		if l == nil {
			return
		}
		hosts := []int{l.p.id, pick(w, w.gws).p.id}
		for _, c := range w.Clients {
			if w.rng.IntN(2) == 0 {
				hosts = append(hosts, c.p.id)
			}
		}
		w.undoAfter(2*second+w.upTo(8*second), w.Cut(hosts...))
	case FaultClientCut, FaultGatewayCut:
		p := pick(w, w.gws).p
		if f == FaultClientCut {
			if len(w.Clients) == 0 {
				return
			}
			p = pick(w, w.Clients).p
		}
		size := len(w.procs)
		cut := func(by int16) {
			for o := range size {
				w.net.cutOneWay(p.id, o, by)
				w.net.cutOneWay(o, p.id, by)
			}
		}
		cut(1)
		w.undoAfter(stay, func() { cut(-1) })
	case FaultSlowLink:
		a, b, d := n.p.id, pick(w, w.procs).id, ms+w.upTo(w.upTo(3*second))
		w.net.slow[a][b] += d
		w.undoAfter(stay, func() { w.net.slow[a][b] -= d })
	case FaultStreamBreak:
		p := pick(w, w.procs)
		if len(p.conns) == 0 {
			return
		}
		pick(w, p.conns).abort()
		return // counted there
	case FaultSlowDisk:
		d := ms + w.upTo(w.upTo(second))
		n.disk.extra += d
		w.undoAfter(stay, func() { n.disk.extra = max(0, n.disk.extra-d) })
	case FaultDiskStall:
		n.disk.stall()
		w.undoAfter(stay, n.disk.unstall)
	case FaultSyncFails:
		if n.p.up {
			n.disk.failing = true
		}
		return // counted when it fails
	case FaultLowDisk:
		n.disk.low = true
		w.undoAfter(stay, func() { n.disk.low = false })
	case FaultFullDisk:
		n.disk.low, n.disk.full = true, true
		if w.rng.IntN(2) == 0 {
			n.disk.failing = true
		}
		w.undoAfter(stay, func() { n.disk.low, n.disk.full = false, false })
	case FaultCorruptDisk:
		if !w.expendable(n) {
			return
		}
		n.disk.corrupt = w.randomCorruption(n)
		n.crash(false)
		w.undoAfter(stay, n.restart)
	case FaultWipe:
		if !w.expendable(n) {
			return
		}
		n.crash(false)
		if mutantReusedReplica && !w.cfg.Driver {
			n.disk = newDisk(n)
			if err := n.bootstrap(w.initialMap); err != nil {
				panic(err)
			}
			w.undoAfter(stay, n.restart)
			break
		}
		n.dead = true
	case FaultGatewayCrash:
		g := pick(w, w.gws)
		if w.cfg.Embedded || !g.p.up {
			return
		}
		g.crash(w.rng.IntN(3) == 0)
		w.undoAfter(stay, func() {
			if !g.p.up {
				g.p.boot()
				g.start()
			}
		})
	case FaultClientCrash:
		if len(w.Clients) == 0 || w.cfg.Load == nil {
			return
		}
		c := pick(w, w.Clients)
		w.Clients = slices.Delete(w.Clients, slices.Index(w.Clients, c), slices.Index(w.Clients, c)+1)
		c.Kill(w.rng.IntN(2) == 0)
		fresh := w.AddClient()
		fresh.p.later(w.upTo(second), func() { fresh.runWorkload(w.cfg.Load) })
	case FaultWallClock:
		pick(w, w.procs).wall += w.rng.Int64N(7_200_000) - 3_600_000
	case FaultTransfer:
		id := pick(w, w.allShards())
		l := w.leader(id)
		if l == nil {
			return
		}
		w.transfer(l, id, w.randomReplicaNode(id).id)
	case FaultGracefulRestart:
		if !n.p.up || n.p.paused {
			return
		}
		n.drain()
	case FaultLeaderChangeAtExpiry:
		if !w.leaderChangeAtExpiry() {
			return
		}
	case FaultInheritedExpiry:
		if !w.inheritExpiry() {
			return
		}
	case FaultSwingVoter:
		if !w.crashSwingVoter() {
			return
		}
	case FaultIsolatedHolder:
		if !w.isolateHolder() {
			return
		}
	case FaultTransferThenCrash:
		if !w.transferThenCrash() {
			return
		}
	case FaultLateAcquire:
		if !w.lateAcquire() {
			return
		}
	case FaultMapChange:
		if !w.changeMap() {
			return
		}
	case FaultMoveReplica, FaultDrainNode, FaultDecommission, FaultJoin, FaultReplaceNode, FaultPausedBalance:
		if !w.people(f, n, stay) {
			return
		}
	case FaultSplit, FaultMerge, FaultIsolate, FaultCancelMigration:
		if !w.cfg.Driver || !w.startMigration(f) {
			return
		}
	case FaultRegionCut, FaultRegionOneWay, FaultNoMetaQuorum, FaultLossyWAN, FaultPin, FaultPinFailover, FaultNewRegion:
		if w.cfg.Regions == 1 || !w.regional(f) {
			return
		}
	case FaultIdleAcquire:
		if !w.idleAcquire() {
			return
		}
	case FaultMigratedWaiterExpiry:
		if !w.cfg.Driver || !w.expireMigratedWaiter() {
			return
		}
	case FaultDuringFreeze:
		w.disruptMigration()
		return // counted when it happens
	case FaultRaftDrop, FaultRaftDup, FaultCorruptSnapshot, FaultLostCall, FaultLostStep:
		return // parts of frames
	}
	w.countFault(f)
	w.record(history.Event{Kind: history.Fault, Client: -1, Node: n.idx, Note: f.String()})
}

func (w *World) transfer(from *node, id shard.ID, to worker.NodeID) {
	l := from.loopOf(id)
	l.in.Transfers = append(l.in.Transfers, worker.Transfer{ID: w.newCall(), Shard: id, To: to})
	l.wake()
}
