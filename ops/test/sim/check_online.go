package sim

import (
	"fmt"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// onlineChecker checks history events as they are recorded, so that a run stops at the first safety
// violation. Package checker does the complete analysis after the run.
type onlineChecker struct {
	w       *World
	beliefs map[string][]*history.Event // holds that clients currently rely on, by lock name
	granted map[nameToken]uint64        // the call that received each fencing token
	applied map[shardIndex]appliedHash
}

type nameToken struct {
	name  string
	token uint64
}

type shardIndex struct {
	shard uint32
	index uint64
}

type appliedHash struct {
	hash uint64
	node int
}

func newOnlineChecker(w *World) *onlineChecker {
	return &onlineChecker{
		w: w, beliefs: map[string][]*history.Event{}, granted: map[nameToken]uint64{},
		applied: map[shardIndex]appliedHash{},
	}
}

func (k *onlineChecker) observe(e *history.Event) {
	switch e.Kind {
	case history.BeliefBegins:
		k.checkExclusion(e)
	case history.BeliefEnds:
		alive := k.beliefs[e.Name]
		for i, b := range alive {
			if b.Call == e.Call {
				k.beliefs[e.Name] = append(alive[:i:i], alive[i+1:]...)
				return
			}
		}
	case history.Return:
		if e.Op != history.Acquire || e.Outcome != history.OK {
			return
		}
		t := nameToken{e.Name, e.Token}
		if o, ok := k.granted[t]; ok && o != e.Call {
			k.w.violate("P2", fmt.Sprintf("token %d of %s was granted to call %d and to call %d",
				e.Token, e.Name, o, e.Call))
		}
		k.granted[t] = e.Call
	case history.Write:
		// The fenced store must not reject a write from a client that still relies on its exclusive hold.
		if e.Accepted {
			return
		}
		for _, b := range k.beliefs[e.Name] {
			if b.Token == e.Token && b.Mode == history.Exclusive && !k.excused(b) {
				k.w.violate("P2", fmt.Sprintf("client %d relies on %s with token %d, and the store has seen a "+
					"greater one", e.Client, e.Name, e.Token))
			}
		}
	case history.Applied:
		i := shardIndex{e.Shard, e.Index}
		a, ok := k.applied[i]
		if ok && a.hash != e.Hash {
			k.w.violate("P9", fmt.Sprintf("shard %d at index %d: nodes %d and %d have different states",
				e.Shard, e.Index, a.node+1, e.Node+1))
		}
		k.applied[i] = appliedHash{e.Hash, e.Node}
	}
}

func (k *onlineChecker) checkExclusion(e *history.Event) {
	if k.excused(e) {
		return
	}
	permits := uint64(e.Permits)
	for _, b := range k.beliefs[e.Name] {
		if k.excused(b) {
			continue
		}
		permits += uint64(b.Permits)
		if e.Mode == history.Exclusive || b.Mode == history.Exclusive || b.Mode != e.Mode {
			k.w.violate("P1",
				fmt.Sprintf("client %d (%s, token %d) begins to hold %s while client %d (%s, token %d) relies on it",
					e.Client, e.Session, e.Token, e.Name, b.Client, b.Session, b.Token))
		}
	}
	if limit := k.w.limits.highest(e.Name, e.Limit); e.Mode == history.Counted && permits > uint64(limit) {
		k.w.violate("P1", fmt.Sprintf("clients rely on %d permits of %s, but the limit is %d", permits, e.Name, limit))
	}
	copied := *e
	k.beliefs[e.Name] = append(k.beliefs[e.Name], &copied)
}

// excused reports whether an admin's call or a recovery may have ended the hold of a BeliefBegins event.
func (k *onlineChecker) excused(b *history.Event) bool {
	return k.w.forces.mayHaveEnded(b) || k.w.mayRelyOnLostGrant(b)
}
