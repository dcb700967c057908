package worker

import (
	"cmp"
	"maps"
	"slices"

	"github.com/mortise-lock/mortise/node/lease"
	"github.com/mortise-lock/mortise/shard"
)

// maxCheckpointsPerEntry keeps an entry below half a megabyte.
const maxCheckpointsPerEntry = 16384

// checkpointer writes and clears the lease checkpoints of a ready leader (W6). Its entries bypass the proposer's
// queues, so that the log has them in the order of the decisions.
type checkpointer struct {
	*termEnv
	proposer *proposer

	inflight []checkpointEntry // in log order
	// obsolete has the registrations whose checkpoints the next entry clears, and renewals those that wait for it.
	obsolete map[shard.Registration]bool
	renewals []readItem
	// nextClear is the earliest time for that entry. Renewals share one per tick, as others share a ReadIndex round.
	nextClear Time
}

// checkpointEntry is a KindCheckpoint that has not applied yet.
type checkpointEntry struct {
	checkpoints []shard.Checkpoint // ordered by registration
	renewals    []readItem
}

// limit returns the earliest checkpoint of a registration that a successor might use, if there is any.
func (cp *checkpointer) limit(reg shard.Registration) (deadline shard.LeaderTime, ok bool) {
	deadline = cp.m.CheckpointOf(reg)
	for _, e := range cp.inflight {
		i, found := slices.BinarySearchFunc(e.checkpoints, reg, func(c shard.Checkpoint, r shard.Registration) int {
			return cmp.Compare(c.Registration, r)
		})
		if found && e.checkpoints[i].Deadline != 0 && (deadline == 0 || e.checkpoints[i].Deadline < deadline) {
			deadline = e.checkpoints[i].Deadline
		}
	}
	return deadline, deadline != 0
}

// record proposes checkpoints for those of the leases that protect a lock. It returns false if raft drops an entry.
func (cp *checkpointer) record(leases []lease.Remainder) bool {
	var list []shard.Checkpoint
	for _, l := range leases {
		if v, ok := cp.m.Get(l.Registration); ok && v.NeedsLease() {
			deadline := max(cp.leaderTime()+shard.LeaderTime(l.Remaining), 1)
			list = append(list, shard.Checkpoint{Registration: l.Registration, Epoch: v.Epoch, Deadline: deadline})
		}
	}
	return cp.propose(list)
}

// requestClear reports whether a registration has a checkpoint, and if so schedules an entry that clears it.
func (cp *checkpointer) requestClear(reg shard.Registration) bool {
	_, limited := cp.limit(reg)
	if limited {
		cp.obsolete[reg] = true
		cp.Wake()
	}
	return limited
}

// await holds a renewal back until the entry that requestClear has scheduled for it applies.
func (cp *checkpointer) await(it readItem) { cp.renewals = append(cp.renewals, it) }

// waiting returns the number of renewals that are held back.
func (cp *checkpointer) waiting() int {
	n := len(cp.renewals)
	for _, e := range cp.inflight {
		n += len(e.renewals)
	}
	return n
}

// nextDeadline returns the time at which proposeClears is due, or 0.
func (cp *checkpointer) nextDeadline() Time {
	if len(cp.obsolete) == 0 {
		return 0
	}
	return max(cp.nextClear, 1)
}

// proposeClears clears the obsolete checkpoints. If raft drops an entry, they stay due.
func (cp *checkpointer) proposeClears() {
	var list []shard.Checkpoint
	for _, reg := range slices.Sorted(maps.Keys(cp.obsolete)) {
		list = append(list, shard.Checkpoint{Registration: reg})
	}
	if len(list) > 0 && cp.propose(list) {
		cp.inflight[len(cp.inflight)-1].renewals = cp.renewals
		cp.obsolete, cp.renewals, cp.nextClear = map[shard.Registration]bool{}, nil, cp.now+cp.cfg.Tick
	}
}

func (cp *checkpointer) propose(list []shard.Checkpoint) bool {
	for chunk := range slices.Chunk(list, maxCheckpointsPerEntry) {
		if !cp.proposeEntry(chunk) {
			return false
		}
	}
	return true
}

// proposeEntry proposes one entry, which without checkpoints only logs the leader time.
func (cp *checkpointer) proposeEntry(list []shard.Checkpoint) bool {
	if !cp.proposer.proposeAlone(shard.Command{Kind: shard.KindCheckpoint, Checkpoints: list}) {
		return false
	}
	cp.inflight = append(cp.inflight, checkpointEntry{checkpoints: list})
	return true
}

// applied removes the oldest entry in flight, and returns the renewals that have waited for it.
func (cp *checkpointer) applied() []readItem {
	renewals := cp.inflight[0].renewals
	cp.inflight = slices.Delete(cp.inflight, 0, 1)
	return renewals
}
