package worker

import (
	"cmp"
	"math"
	"slices"

	"github.com/mortise-lock/mortise/placement/load"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

const (
	// maxLargestAccounts bounds the result of LargestAccounts.
	maxLargestAccounts = 256
	// trimBudget bounds the holds of ended sessions that one Trim frees, because it delays renewals meanwhile.
	trimBudget = 16_384
	// minReplicaBytes keeps a node with many replicas and little memory from writing snapshots continuously.
	minReplicaBytes = 256 << 10
	// minHoldBytes is the memory of an ended minimum hold or reservation with the longest names and no value.
	minHoldBytes = shard.MaxName + shard.MaxClient + 192
)

// LargestAccounts returns the accounts that use more than a node's free memory, largest first. They may not grow. That
// is stricter than the rule of package share, because memory is measured after the fact: the rest must absorb what an
// account takes until the leaders reject it. bytes is the result of Worker.AddBytes.
func LargestAccounts(bytes map[shard.Account]int64, free int64) (names []string) {
	var largest []shard.Account
	for a, n := range bytes {
		if n > free {
			largest = append(largest, a)
		}
	}
	slices.SortFunc(largest, func(a, b shard.Account) int {
		return cmp.Or(cmp.Compare(bytes[b], bytes[a]), cmp.Compare(a.Owner, b.Owner), cmp.Compare(a.Client, b.Client))
	})
	for _, a := range largest[:min(len(largest), maxLargestAccounts)] {
		names = append(names, a.String())
	}
	return names
}

// AddBytes adds the memory of each account in all replicas to its total. Call it only between steps.
func (w *Worker) AddBytes(totals map[shard.Account]int64) {
	for _, r := range w.replicas {
		if r.m != nil {
			for a, u := range r.m.Accounts {
				totals[a] += int64(u.Bytes)
			}
		}
	}
}

// replicaBytes returns the memory that one replica may use for its log, and again for ended minimum holds. Neither
// is charged to an account.
func (e *env) replicaBytes() int64 {
	if e.cfg.MemoryBytes == 0 {
		return math.MaxInt32
	}
	return max(e.cfg.MemoryBytes/8/int64(max(e.numReplicas, 1)), minReplicaBytes)
}

// Trim releases the unused memory of all state machines. Call it only between steps.
func (w *Worker) Trim() {
	withGarbage := 0
	for _, r := range w.replicas {
		if r.m != nil && r.m.HasGarbage() {
			withGarbage++
		}
	}
	for _, r := range w.replicas {
		if r.m != nil {
			r.m.Trim(trimBudget / max(withGarbage, 1))
		}
	}
}

// checkShortage returns the rejection of a client command for lack of disk space or memory, or nil. It rejects only the
// commands that add state: new acquires, and the cancels of unknown acquires, whose results are cached. Existing holds
// and waits continue and can be ended.
func (l *leader) checkShortage(c *shard.Command) *lockv1.Failure {
	in := l.in
	switch {
	case !in.LowOnSpace && !l.peers.LowOnMemory():
		return nil
	case c.Kind == shard.KindAcquire && !l.mayConcernHold(c),
		c.Kind == shard.KindCancel && !l.m.HasAcquire(c.Registration, c.Acquire, c.Name) && !l.mayConcernHold(c):
	default:
		return nil
	}
	account, _ := l.usageOf(c)
	if in.LowOnSpace && c.Kind != shard.KindCancel &&
		l.successor(load.Rejecting, 0) == 0 { // otherwise a handover is imminent
		return shortage(reason.DiskFull,
			"the disk of this shard's leader is nearly full; new locks are rejected until space is freed")
	}
	for _, p := range l.group.Peers {
		switch s := l.peers.State(uint64(p.Node)).GetMemory(); {
		case slices.Contains(s.GetAccounts(), account):
			return shortage(reason.MemoryLow, "a node is low on memory, and this client has more than its share of "+
				"it; release the locks and end the waits that the client no longer needs")
		case s.GetCritical():
			return shortage(reason.MemoryLow,
				"a node is nearly out of memory; new locks are rejected until memory is freed")
		}
	}
	return nil
}

func shortage(why, message string) *lockv1.Failure {
	f := fail(codes.ResourceExhausted, why, "%s", message)
	f.Detail.RetryAfterMs = 1000
	return f
}

// lowOnMemory reports whether a node with a replica of the shard is under memory pressure.
func (r *shardEnv) lowOnMemory() bool {
	return r.peers.LowOnMemory() && slices.ContainsFunc(r.group.Peers, func(p Peer) bool {
		return r.peers.State(uint64(p.Node)).GetMemory() != nil
	})
}
