package sim

import (
	"slices"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/placement"
)

// slowDisk adds up to 1 s to every sync of a node.
func (in *injector) slowDisk(f faultArgs) bool {
	d := ms + in.w.upTo(in.w.upTo(second))
	f.node.disk.extra += d
	in.undoAfter(f.duration, func() { f.node.disk.extra = max(0, f.node.disk.extra-d) })
	return true
}

// stallDisk blocks all syncs of a node.
func (in *injector) stallDisk(f faultArgs) bool {
	f.node.disk.stall()
	in.undoAfter(f.duration, f.node.disk.unstall)
	return true
}

// failSync makes a node's next sync fail, which is fatal to the process.
func (in *injector) failSync(f faultArgs) bool {
	if f.node.p.up {
		f.node.disk.failing = true
	}
	return false // the fault is counted later, when the sync fails
}

// lowDiskSpace makes a node reject new work for lack of disk space.
func (in *injector) lowDiskSpace(f faultArgs) bool {
	f.node.disk.low = true
	in.undoAfter(f.duration, func() { f.node.disk.low = false })
	return true
}

// fillDisk makes a node reject new work and fail its snapshot writes, and sometimes its next sync.
func (in *injector) fillDisk(f faultArgs) bool {
	f.node.disk.low, f.node.disk.full = true, true
	if in.w.rng.IntN(2) == 0 {
		f.node.disk.failing = true
	}
	in.undoAfter(f.duration, func() { f.node.disk.low, f.node.disk.full = false, false })
	return true
}

// corruptDisk crashes a node and corrupts its data. The restart must detect the corruption and fail.
func (in *injector) corruptDisk(f faultArgs) bool {
	if !in.expendable(f.node) {
		return false
	}
	f.node.disk.corrupt = in.randomCorruption(f.node)
	f.node.crash(false)
	in.undoAfter(f.duration, f.node.restart)
	return true
}

// wipeDisk destroys a node's data. The node stays down, because its replica IDs must not be reused.
func (in *injector) wipeDisk(f faultArgs) bool {
	if !in.expendable(f.node) {
		return false
	}
	f.node.crash(false)
	f.node.dead = true
	return true
}

// randomCorruption returns a function that corrupts one of n's replicas: it removes a log entry, inflates the
// commit index, or flips a bit in the snapshot.
func (in *injector) randomCorruption(n *node) func([]logstore.ReplicaState) string {
	kind, x := in.w.rng.IntN(3), in.w.rng.Uint64()
	return func(states []logstore.ReplicaState) string {
		// Skip replicas that a restarting node does not read: those absent from the map and those without a
		// snapshot yet.
		var used []*logstore.ReplicaState
		for i := range states {
			if s := &states[i]; s.Base.Snapshot != "" &&
				placement.ReplicaByID(placement.ShardByID(n.storedMap, uint32(s.Shard)), s.Replica) != nil {
				used = append(used, s)
			}
		}
		if len(used) == 0 {
			return ""
		}
		s := used[x%uint64(len(used))]
		switch {
		case kind == 0 && len(s.Entries) > 2:
			i := 1 + int(x>>8)%(len(s.Entries)-2)
			s.Entries = slices.Delete(slices.Clone(s.Entries), i, i+1)
			return "missing log entry"
		case kind == 1:
			s.HardState.Commit += 1 << 20
			return "commit index out of range"
		}
		n.disk.flipBit(s.Base.Snapshot, x)
		return "bit flip in a snapshot"
	}
}
