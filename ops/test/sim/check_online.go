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
	// pendingForces counts the forced releases with no known outcome, by lock name, and all revocations, by
	// session name. The online checks skip the holds that these calls may have ended; package checker
	// examines them later.
	pendingForces map[string]int
	forceReleased map[nameToken]bool
	forced        map[uint64]bool // holds that an admin call may have ended, by call ID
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
		applied: map[shardIndex]appliedHash{}, pendingForces: map[string]int{},
		forceReleased: map[nameToken]bool{}, forced: map[uint64]bool{},
	}
}

func (k *onlineChecker) observe(e *history.Event) {
	if e.Op == history.ForceRelease || e.Op == history.Revoke {
		k.observeAdminCall(e)
	}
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
			if b.Token == e.Token && b.Mode == history.Exclusive && !k.forced[b.Call] {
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
	if k.pendingForces[e.Name] > 0 || k.pendingForces[e.Session] > 0 || k.forceReleased[nameToken{e.Name, e.Token}] {
		return // an admin call may already have ended this hold
	}
	permits := uint64(e.Permits)
	for _, b := range k.beliefs[e.Name] {
		if k.forced[b.Call] {
			continue
		}
		permits += uint64(b.Permits)
		if e.Mode == history.Exclusive || b.Mode == history.Exclusive || b.Mode != e.Mode {
			k.w.violate("P1",
				fmt.Sprintf("client %d (%s, token %d) begins to hold %s while client %d (%s, token %d) relies on it",
					e.Client, e.Session, e.Token, e.Name, b.Client, b.Session, b.Token))
		}
	}
	if e.Mode == history.Counted && permits > uint64(e.Limit) {
		k.w.violate("P1", fmt.Sprintf("clients rely on %d permits of %s, but the limit is %d",
			permits, e.Name, e.Limit))
	}
	copied := *e
	k.beliefs[e.Name] = append(k.beliefs[e.Name], &copied)
}

// observeAdminCall tracks the invocation or return of a ForceRelease or Revoke.
func (k *onlineChecker) observeAdminCall(e *history.Event) {
	key := e.Name + e.Session // exactly one is set, and lock and session names never collide
	switch {
	case e.Kind == history.Return && e.Outcome != history.OutcomeUnknown:
		if e.Op == history.ForceRelease {
			k.pendingForces[key]-- // revocations stay counted, since the client may still receive an earlier grant
		}
		if e.Token != 0 {
			k.forceReleased[nameToken{e.Name, e.Token}] = true
		}
		for _, h := range e.Holders {
			k.forceReleased[nameToken{e.Name, h.Token}] = true
		}
	case e.Kind == history.Invoke:
		k.pendingForces[key]++
		for _, alive := range k.beliefs {
			for _, b := range alive {
				if b.Name == e.Name || b.Session == e.Session {
					k.forced[b.Call] = true
				}
			}
		}
	}
}
