package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// Disasters destroy a quorum or a region. An admin then follows docs/operate/recovery.md, while the other faults
// continue.

const (
	// maxDisasters bounds the disasters of a run, because each adds nodes.
	maxDisasters = 2
	// disasterTimeout bounds the time from the healing of all other faults until a disaster is over.
	disasterTimeout = 90 * second
)

// disaster is a permanent loss of nodes that the admin has not finished with.
type disaster struct {
	w       *World
	at      Time
	victims []*node
	// region is the lost region, or "". returns is set if its nodes come back with their data after the promotion.
	region  string
	returns bool
	// lostMaps is set if the meta shard was recovered from an old map.
	lostMaps bool
}

// loseQuorum destroys a majority of a shard's replicas, usually during a migration. The survivor is often partitioned
// from the other nodes first, so that its log and its map lag.
func (in *injector) loseQuorum(faultArgs) bool {
	w := in.w
	in.afterMigrationStep(func(mig *placementv1.Migration) func() {
		id := pick(w, w.allShards())
		if mig != nil && w.rng.IntN(8) > 0 {
			id = shard.ID(pick(w, []uint32{mig.FromShard, mig.ToShard}))
		}
		if w.maps.fetchesStopped && w.rng.IntN(2) == 0 {
			id = 0
		}
		survivor := in.randomReplicaNode(id)
		var heals []func()
		if w.rng.IntN(4) > 0 {
			survivor.unrelayed = true
			heals = append(heals, in.undoAfter(hour, func() { survivor.unrelayed = false }).run)
			for _, n := range w.replicaNodes(id) {
				if n != survivor {
					heals = append(heals, in.undoAfter(hour, w.CutLink(n.p.id, survivor.p.id)).run)
				}
			}
		}
		return func() {
			victims := slices.DeleteFunc(w.replicaNodes(id), func(n *node) bool { return n == survivor })
			if len(victims) > 3 && w.rng.IntN(2) == 0 {
				victims = victims[1:] // leaves the admin a choice
			}
			if len(victims) > 0 && in.survivable(victims, "") {
				in.destroy(FaultQuorumLoss, &disaster{victims: victims})
			}
			for _, heal := range heals {
				heal()
			}
		}
	})
	return false // the fault is counted when the nodes are destroyed
}

// loseRegion destroys all nodes of a region, usually during a migration, and often after partitioning it. Its gateways
// and clients remain.
func (in *injector) loseRegion(f faultArgs) bool {
	w := in.w
	in.afterMigrationStep(func(*placementv1.Migration) func() {
		heal := func() {}
		if w.rng.IntN(3) == 0 {
			heal = in.undoAfter(hour, w.CutRegion(f.region, true, true)).run
		}
		return func() {
			victims := slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool {
				return n.p.region != f.region || n.dead
			})
			if region := regionNames[f.region]; !w.cfg.Embedded && in.survivable(victims, region) {
				in.destroy(FaultRegionLoss, &disaster{victims: victims, region: region, returns: w.rng.IntN(2) == 0})
			}
			heal()
		}
	})
	return false // the fault is counted when the nodes are destroyed
}

// afterMigrationStep starts a migration and calls prepare with it, or with nil. It calls the result of prepare shortly
// after one of the next steps of any migration, or after a few seconds. Sometimes nodes fetch no maps meanwhile. It
// does nothing during another disaster.
func (in *injector) afterMigrationStep(prepare func(*placementv1.Migration) (strike func())) {
	w := in.w
	if in.disasterDue || in.disaster != nil || in.disasters >= maxDisasters {
		return
	}
	in.disasterDue, w.maps.fetchesStopped = true, w.rng.IntN(4) == 0
	if w.cfg.Regions > 1 && w.rng.IntN(2) == 0 {
		in.changePin(faultArgs{})
	} else {
		in.startMigration(faultArgs{kind: pick(w, []Fault{FaultSplit, FaultMerge, FaultMerge, FaultIsolate})})
	}
	w.after(w.upTo(300*ms), func() {
		if in.phase == nil { // nothing would undo the faults of prepare
			in.disasterDue, w.maps.fetchesStopped = false, false
			return
		}
		var mig *placementv1.Migration
		if all := w.maps.newest.Migrations; len(all) > 0 {
			mig = all[len(all)-1]
		}
		strike, deadline := prepare(mig), w.now+w.between(2*second, 10*second)
		changes := w.ownership.changes + 1 + w.rng.IntN(1+w.rng.IntN(40))
		var poll func()
		poll = func() {
			if w.ownership.changes < changes && w.now < deadline {
				w.after(w.upTo(4*ms), poll)
			} else {
				in.disasterDue, w.maps.fetchesStopped = false, false
				if in.phase != nil {
					strike()
				}
			}
		}
		poll()
	})
}

// replicaNodes returns the nodes of a shard's replicas in the newest map.
func (w *World) replicaNodes(id shard.ID) (nodes []*node) {
	for _, r := range placement.ShardByID(w.maps.newest, uint32(id)).GetReplicas() {
		nodes = append(nodes, w.byID[worker.NodeID(r.Node)])
	}
	return nodes
}

// survivable reports whether the cluster can be recovered after the loss of the victims: a gateway remains, and so does
// a voter of each shard outside the lost region, in every map that the cluster may continue with.
func (in *injector) survivable(victims []*node, lostRegion string) bool {
	w := in.w
	if slices.ContainsFunc(w.nodes, func(n *node) bool { return n.heldDown }) {
		return false // a restore undoes the disaster that was being staged at the time of its backup
	}
	survives := func(n *node) bool { return !n.lost() && !slices.Contains(victims, n) }
	for region := range w.cfg.Regions {
		if !slices.ContainsFunc(w.gatewaysIn(region), func(g *gateway) bool {
			return g.p.node < 0 || survives(w.nodes[g.p.node]) && !w.nodes[g.p.node].leaving
		}) {
			return false
		}
	}
	oldest := uint64(0)
	for _, n := range w.nodes {
		if survives(n) {
			oldest = max(oldest, n.storedMap.GetGeneration())
		}
	}
	for generation, m := range w.maps.byGeneration {
		for _, s := range m.Shards {
			if generation < oldest || confinedTo(s, lostRegion) ||
				placement.MigrationOf(m, s.Id) != nil && placement.OperatorOf(m, s.Id) == nil && unused(m, s) {
				continue
			}
			if !slices.ContainsFunc(s.Replicas, func(r *placementv1.Replica) bool {
				return keepsState(m, s, r) && survives(w.byID[worker.NodeID(r.Node)])
			}) {
				return false
			}
		}
	}
	return true
}

// confinedTo reports whether s is lost with the region, which may be "" for none.
func confinedTo(s *placementv1.Shard, region string) bool {
	return region != "" && placement.Scope(s) == region
}

// unused reports whether s is a new destination that is still waiting for its replicas.
func unused(m *placementv1.Map, s *placementv1.Shard) bool {
	return !placement.MigrationOf(m, s.Id).SingleVoter && placement.ShouldBootstrap(s, s.Replicas[0])
}

// keepsState reports whether r is a voter that no operator is removing.
func keepsState(m *placementv1.Map, s *placementv1.Shard, r *placementv1.Replica) bool {
	return !r.Learner && !slices.Contains(placement.OperatorOf(m, s.Id).GetOldReplicas(), r.Id)
}

// destroy stops a disaster's victims permanently and starts the admin's work.
func (in *injector) destroy(kind Fault, d *disaster) {
	w := in.w
	d.w, d.at, in.disaster = w, w.now, d
	in.disasters++
	if d.region == "" {
		w.markMilestone(pathRestoreBeforeRecovery, d.victims)
	} else {
		w.markMilestone(pathRestoreBeforePromotion, d.victims)
	}
	d.victims = slices.DeleteFunc(d.victims, func(n *node) bool { return n.dead })
	for _, n := range d.victims {
		n.crash(false)
		n.dead = true
		if d.region == "" {
			w.after(w.upTo(30*second), func() { w.rejoin(n) })
		}
	}
	w.recordFault(kind, -1, "disaster")
	w.after(w.between(5*second, 5*second+w.upTo(20*second)), d.step)
}

// step takes the admin's next actions, and repeats until the disaster is over.
func (d *disaster) step() {
	w := d.w
	if l := w.leader(0); l == nil {
		d.recoverMeta()
	} else {
		for _, s := range l.currentMap.Shards[1:] {
			if !confinedTo(s, d.region) && w.rng.IntN(4) > 0 { // varies the order
				d.recoverShard(l.currentMap, s)
			}
		}
		if d.region != "" {
			d.promote(l.currentMap)
		}
	}
	if d.pending() != "" {
		w.after(w.upTo(second), d.step)
		return
	}
	w.note(nil, "the disaster is over")
	w.faults.disaster = nil
	w.discardUnlisted()
	w.ownership.checkOwned()
	if d.lostMaps {
		w.faults.repeatProposals()
	}
}

// pending describes why the disaster is not over, or returns "".
func (d *disaster) pending() string {
	w := d.w
	if d.region != "" {
		return "region " + d.region + " has neither been removed nor returned"
	}
	for _, s := range w.maps.newest.Shards {
		mig := placement.MigrationOf(w.maps.newest, s.Id)
		switch {
		case mig.GetRecoveringShard() != 0 || s.Assignment != nil:
			return fmt.Sprintf("the ownership of shard %d is not settled", s.Id)
		case mig != nil && unused(w.maps.newest, s) && w.byID[worker.NodeID(s.Replicas[0].Node)].lost():
			// The driver drops it. If that replica has survived, it may have promoted learners that are now lost, which
			// the map does not show, and then it needs a recovery like any other shard.
		case w.leader(shard.ID(s.Id)) == nil:
			return fmt.Sprintf("shard %d has no leader", s.Id)
		case d.destroyedQuorum(s): // a leader that has just resumed from a pause has not noticed yet
			return fmt.Sprintf("shard %d has no quorum", s.Id)
		case s.Id != 0 && w.ownership.awaitsRecovery(shard.ID(s.Id)):
			return fmt.Sprintf("the recovered shard %d has not finished its first step", s.Id)
		}
	}
	return ""
}

// destroyedQuorum reports whether at least half of a shard's voters are on dead nodes.
func (d *disaster) destroyedQuorum(s *placementv1.Shard) bool {
	margin := 0
	for _, r := range s.Replicas {
		switch {
		case r.Learner:
		case d.w.byID[worker.NodeID(r.Node)].dead:
			margin--
		default:
			margin++
		}
	}
	return margin <= 0
}

// awaitDisaster runs the healed cluster until the admin has finished. The liveness bounds count from then.
func (in *injector) awaitDisaster() {
	w := in.w
	if in.disaster == nil {
		return
	}
	w.record(history.Event{Kind: history.Fault, Client: -1, Node: -1, Note: "unfinished recovery"})
	if !w.Until(disasterTimeout, func() bool { return in.disaster == nil }) {
		w.violateIfFirst("recovery", fmt.Sprintf("%v after healing, %s: %s",
			disasterTimeout, in.disaster.pending(), w.clusterStatus()))
	}
	in.heal()
}

// connected reports whether all of the nodes that have their data are running and can reach each other.
func (w *World) connected(nodes []*node) bool {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return n.dead || n.id == 0 })
	return !slices.ContainsFunc(nodes, func(a *node) bool {
		return !a.running() || a.p.paused || a.disk.stalled ||
			slices.ContainsFunc(nodes, func(b *node) bool { return w.net.isCut(a.p.id, b.p.id) })
	})
}

// survivor returns the replica from which `mortise recover` would restart a shard, and its node. It returns nil if that
// command would refuse, or while a fault affects a remaining replica, which an admin would wait out.
func (w *World) survivor(m *placementv1.Map, s *placementv1.Shard) (*placementv1.Replica, *node) {
	id := shard.ID(s.Id)
	var nodes []*node
	statuses := make([]*placementv1.ReplicaStatus, len(s.Replicas))
	for i, r := range s.Replicas {
		n := w.byID[worker.NodeID(r.Node)]
		nodes = append(nodes, n)
		if !n.running() {
			continue
		}
		if x, _ := n.loopOf(id).w.Status(id); x.Replica == r.Id {
			if x.Role == "LEADER" {
				return nil, nil // elected since its last tick, which LeaderlessMS does not show yet
			}
			statuses[i] = &placementv1.ReplicaStatus{
				Replica: x.Replica, Role: x.Role, LastTerm: x.LastTerm, LastIndex: x.LastIndex,
				LeaderlessMs: uint64(x.LeaderlessMS),
			}
		}
	}
	for i, r := range s.Replicas {
		if lifecycle.CheckRecoverable(m, s, r.Id, statuses) == nil && w.connected(nodes) {
			return r, nodes[i]
		}
	}
	return nil, nil
}

// replay returns the state that a replica's whole log yields.
func (n *node) replay(id shard.ID, replica uint64) (*shard.Machine, *placement.Machine) {
	state, _ := n.loopOf(id).w.Survivor(id, replica, false)
	locks, meta, err := n.replicaManager().Replay(state, n.currentMap)
	if err != nil {
		panic(err)
	}
	return locks, meta
}

// recoverMeta is the counterpart of placementservice.recoverMeta. The guide requires all surviving nodes to be up.
func (d *disaster) recoverMeta() {
	w := d.w
	if !w.connected(w.nodes) {
		return
	}
	var newest *placementv1.Map
	for _, n := range w.nodes {
		if n.running() && n.currentMap.Generation > newest.GetGeneration() {
			newest = n.currentMap
		}
	}
	r, n := w.survivor(newest, newest.Shards[0])
	if r == nil {
		return
	}
	if _, meta := n.replay(0, r.Id); meta.Map().Generation > newest.Generation {
		newest = meta.Map()
	}
	next, err := placement.RecoverMeta(newest, r.Id, w.newRecovery(), time.UnixMilli(n.p.wallMS()))
	if err != nil {
		panic(err)
	}
	w.note(n.p, fmt.Sprintf("recovering the meta shard from map %d of %d", newest.Generation, w.maps.newest.Generation))
	w.cover(pathMetaRecovery)
	if newest.Generation < w.maps.newest.Generation {
		w.cover(pathStaleMap)
		d.lostMaps = true
	}
	n.storedMap = next
	n.setMap(next)
}

func (d *disaster) recoverShard(m *placementv1.Map, s *placementv1.Shard) {
	w, id, mig := d.w, shard.ID(s.Id), placement.MigrationOf(m, s.Id)
	r, n := w.survivor(m, s)
	if r == nil {
		return
	}
	w.note(n.p, fmt.Sprintf("recovering shard %d from replica %d; migration: %v", id, r.Id, mig))
	if o := w.ownership.get(id); o.rollback == nil {
		switch {
		case mig == nil:
			w.cover(pathRecovery)
		case mig.RecoveringShard != 0:
			w.cover(pathSecondRecovery)
		case mig.FromShard == s.Id:
			w.cover(pathSourceRecovery)
		default:
			w.cover(pathDestinationRecovery)
		}
	}
	survivor, _ := n.replay(id, r.Id)
	w.ownership.get(id).rollback = &rollback{failedAt: d.at, survivor: survivor}
	c := &placementv1.RecoverShardCommand{Shard: s.Id, Replica: r.Id}
	c.Bound, c.UnixUs = w.clocks.tokenBound(w.leader(0))
	w.propose(c, nil)
}

// promote promotes the pins of the lost region. Then it removes the region and rebuilds it, or restarts its nodes.
func (d *disaster) promote(m *placementv1.Map) {
	w := d.w
	lost := func(s *placementv1.Shard) bool { return confinedTo(s, d.region) }
	if pins := placement.PinsIn(m, d.region); len(pins) > 0 {
		to := pick(w, m.Nodes)
		c := &placementv1.PromotePinCommand{
			Request: &placementv1.PromotePinRequest{Prefix: pick(w, pins), Region: to.Region, Actor: "simadmin"},
		}
		names, _ := placement.PinnedNames(m, c.Request.Prefix)
		for _, s := range m.Shards {
			if lost(s) && placement.OwnsOrMigrates(m, s, names) {
				c.FromShards = append(c.FromShards, s.Id)
			}
		}
		if c.Request.Region == d.region || w.byID[worker.NodeID(to.Id)].lost() {
			return
		}
		if !placement.ReadyForPromotion(m, c.Request.Region) {
			w.propose(&placementv1.AddFirstShardCommand{Node: to.Id}, nil)
			return
		}
		migrating := slices.ContainsFunc(c.FromShards, func(id uint32) bool {
			return placement.MigrationOf(m, id) != nil
		})
		w.discardRegion(d)
		c.Bound, c.UnixUs = w.clocks.tokenBound(w.leader(0))
		w.propose(c, func(p worker.CallResult) {
			if p.Err == nil {
				w.note(nil, fmt.Sprintf("promoted %+v", c))
				w.cover(pathPromotion)
				w.markMilestone(pathRestoreAfterPromotion, nil)
				if migrating {
					w.cover(pathPromotionInMigration)
				}
				return
			}
			w.note(nil, fmt.Sprint("the promotion failed: ", p.Err))
			for _, mig := range m.Migrations { // a blocked migration may occupy all shards of the region
				if placement.ShardByID(m, mig.FromShard).Region == c.Request.Region {
					w.propose(&placementv1.CancelOperatorRequest{Operator: mig.Id, Reason: "canceled by simadmin"}, nil)
				}
			}
		})
		return
	}
	w.discardRegion(d)
	switch {
	case d.returns && w.connected(w.nodes) && w.final.mapsEqual():
		w.cover(pathRegionReturn)
		for _, n := range d.victims {
			// The guide requires that the nodes reach the cluster when they start.
			if own := n.storedMap; own != nil && !w.mayFollow(n.p, own, m) && !replacedSurvivor(own, m) {
				w.violate("recovery", fmt.Sprintf("node %d refuses the map of the promotion", n.id))
			}
			n.dead, n.storedMap = false, m
			n.restart()
			for _, o := range w.nodes {
				if o.running() {
					o.openRaftStreams(n.idx) // the peers have stopped dialing
				}
			}
		}
		d.region = ""
	case d.returns:
	case slices.ContainsFunc(m.Shards, lost):
		w.propose(&placementv1.RemoveRegionRequest{Region: d.region}, func(p worker.CallResult) {
			joining := slices.ContainsFunc(w.nodes, func(n *node) bool { return n.id == 0 && !n.dead })
			if l := w.leader(0); l != nil && !joining && strings.Contains(fmt.Sprint(p.Err), "add nodes first") {
				w.addNode(l.p.region)
			}
		})
	default:
		w.cover(pathRegionRemoval)
		for _, n := range d.victims {
			w.rejoin(n)
		}
		d.region = ""
	}
}

// rejoinNode wipes a node's disk and starts it again under its name.
func (in *injector) rejoinNode(f faultArgs) bool {
	if !in.wipeDisk(f) {
		return false
	}
	in.w.after(f.duration, func() { in.w.rejoin(f.node) })
	return true
}

// rejoin starts a node with an empty disk, and with the name and address of a lost one.
func (w *World) rejoin(lost *node) { w.addNode(lost.p.region).info = lost.info }
