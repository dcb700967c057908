package worker

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// maxPools bounds DescribeResponse.pools.
	maxPools = 16
	// foundNameBytes is the memory for one name of a blocked FindFree, beyond the request.
	foundNameBytes = 160
)

// blockedFinds has the FindFrees that wait in a leader. The zero value is empty.
type blockedFinds struct {
	calls  []*blockedFind // oldest first (W9)
	byName map[string]*soughtLock
}

// soughtLock has the blocked calls that include one name.
type soughtLock struct {
	calls []foundName // oldest first
	// checked is a state that all calls have seen, or the zero value. It spares an entry that changes nothing, such as
	// a failed try, the work for each call.
	checked nameState
}

// blockedFind is a FindFree that waits for one of its names to change.
type blockedFind struct {
	blockedCall
	names []nameState // parallel to those of the request, as of the start of the wait
	// due is the first end of a delay among the names, or 0. A delay ends without a log entry.
	due shard.LeaderTime
	// done is set once the call has left the watcher. The next tick removes it, because many calls can share a name.
	// Its pool thus remains visible while the gateway asks again.
	done bool
}

// foundName is one name of a blocked call.
type foundName struct {
	call  *blockedFind
	index int
}

// nameState is what a FindFree observes of a name.
type nameState struct {
	shard.Occupancy
	free, owned bool
	movedTo     shard.ID
}

func (wt *watcher) stateOf(name string) nameState {
	switch place, to := wt.m.Locate(name); place {
	case shard.LocationLocal:
		o := wt.m.Occupancy(name)
		return nameState{Occupancy: o, owned: true, free: !o.InUse && o.DelayedUntil <= wt.leaderTime()}
	case shard.LocationFrozen:
		return nameState{owned: true}
	case shard.LocationMoved:
		return nameState{movedTo: to}
	default:
		return nameState{}
	}
}

// findFree responds to a FindFree that has passed its ReadIndex round, or blocks it.
func (wt *watcher) findFree(it *readItem) {
	q, resp, result := it.req.GetFindFree(), &nodev1.Response{Id: it.req.Id}, new(nodev1.FindFreeResult)
	if len(q.Names) > lockv1.MaxFindNames {
		resp.Failure = invalid("names", fmt.Sprintf("must have at most %d entries", lockv1.MaxFindNames))
		wt.respond(it.stream, resp)
		return
	}
	wt.workLeft -= len(q.Names)
	deadline := wt.now + min(Time(nanos(q.WaitMs)), lockv1.MaxDescribeWait)
	c := &blockedFind{blockedCall: blockedCall{*it, deadline}, names: make([]nameState, len(q.Names))}
	for i, name := range q.Names {
		s := wt.stateOf(name)
		c.names[i] = s
		c.noteDelay(s)
		switch {
		case s.free:
			result.Free = append(result.Free, uint32(i))
		case !s.owned:
			result.Elsewhere = append(result.Elsewhere, uint32(i))
			result.MovedTo = append(result.MovedTo, uint32(s.movedTo))
		case it.waker == uint32(i+1) && s.InUse:
			result.Contended = []uint32{uint32(i)}
		}
	}
	switch {
	case it.woken || q.WaitMs == 0 || len(result.Free) != int(q.Free) || result.Elsewhere != nil:
		resp.Result = &nodev1.Response_FindFree{FindFree: result}
	case !c.charge.take(wt.budget, it.req.Account, requestBytes(it.req)+foundNameBytes*len(q.Names)):
		resp.Failure = wt.limitReached("blocked_describes", uint64(wt.cfg.Limits.WatchBytes))
	default:
		wt.finds.add(c)
		return
	}
	wt.respond(it.stream, resp)
}

func (c *blockedFind) noteDelay(s nameState) {
	if !s.free && !s.InUse && s.DelayedUntil != 0 && (c.due == 0 || s.DelayedUntil < c.due) {
		c.due = s.DelayedUntil
	}
}

func (f *blockedFinds) add(c *blockedFind) {
	if f.byName == nil {
		f.byName = map[string]*soughtLock{}
	}
	f.calls = append(f.calls, c)
	for i, name := range c.req.GetFindFree().Names {
		x := f.byName[name]
		if x == nil {
			x = &soughtLock{checked: c.names[i]}
			f.byName[name] = x
		} else if x.checked != c.names[i] {
			x.checked = nameState{}
		}
		x.calls = append(x.calls, foundName{c, i})
	}
}

// checkFinds wakes the calls for which a name has changed (W26). It returns the name's state if it has calls.
func (wt *watcher) checkFinds(name string) nameState {
	x := wt.finds.byName[name]
	if x == nil {
		return nameState{}
	}
	if s := wt.stateOf(name); s != x.checked || !s.owned {
		x.checked = s
		for _, n := range x.calls {
			wt.checkFind(n, s)
		}
	}
	return x.checked
}

// checkFind wakes a call if its name has become free or taken, has left the shard, or has gone to another holder. A new
// holder under the same reservation has only claimed it.
func (wt *watcher) checkFind(n foundName, s nameState) {
	c := n.call
	if c.done {
		return
	}
	was := c.names[n.index]
	c.noteDelay(s)
	claimed := s.Reservation != 0 && s.Reservation == was.Reservation
	// The token of a name that was frozen is unknown.
	passed := s.Newest > was.Newest && !claimed && was.Occupancy != shard.Occupancy{}
	if s.free != was.free || !s.owned || passed {
		c.waker = uint32(n.index + 1)
		wt.wakeFind(c)
	}
}

// wakeFind passes a call to the readScheduler. It keeps its charge until it is served.
func (wt *watcher) wakeFind(c *blockedFind) {
	c.done, c.woken = true, true
	wt.schedule(&c.readItem)
}

func (wt *watcher) tickFinds() {
	wt.finds.removeDone()
	for _, c := range wt.finds.calls {
		if wt.stale || c.due != 0 && c.due <= wt.leaderTime() {
			c.due = 0
			wt.workLeft -= len(c.names)
			for _, name := range c.req.GetFindFree().Names {
				if c.done {
					break
				}
				c.noteDelay(wt.checkFinds(name))
			}
		}
		if !c.done && c.deadline <= wt.now {
			wt.wakeFind(c)
		}
	}
}

func (f *blockedFinds) removeDone() {
	var swept map[string]bool
	f.calls = slices.DeleteFunc(f.calls, func(c *blockedFind) bool {
		if !c.done {
			return false
		}
		if swept == nil {
			swept = map[string]bool{}
		}
		for _, name := range c.req.GetFindFree().Names {
			if !swept[name] {
				swept[name] = true
				f.sweep(name)
			}
		}
		return true
	})
}

func (f *blockedFinds) sweep(name string) {
	x := f.byName[name]
	x.calls = slices.DeleteFunc(x.calls, func(n foundName) bool { return n.call.done })
	if len(x.calls) == 0 {
		delete(f.byName, name)
	} else if len(x.calls) < cap(x.calls)/4 { // so that memory stays proportional to the number of calls
		x.calls = slices.Clone(x.calls)
	}
}

// poolsOf returns at most maxPools of the pools that wait for a name, with the newest call of each.
func (t *termEnv) poolsOf(name string) (pools []*lockv1.Pool, truncated bool) {
	x := t.finds.byName[name]
	if x == nil {
		return nil, false
	}
	t.workLeft -= len(x.calls)
	for _, n := range slices.Backward(x.calls) {
		pool := n.call.req.GetFindFree().Pool
		listed := func(p *lockv1.Pool) bool { return p.Turn == pool.Turn }
		if pool == nil || slices.ContainsFunc(pools, listed) {
			continue
		}
		if len(pools) == maxPools {
			return pools, true
		}
		pools = append(pools, pool)
	}
	return pools, false
}

// BlockedFinds yields the FindFrees that wait in the leader of a shard, each with the current leader time. The requests
// are read-only. Call it only between steps.
func (w *Worker) BlockedFinds(id shard.ID) iter.Seq2[*nodev1.Request, shard.LeaderTime] {
	return func(yield func(*nodev1.Request, shard.LeaderTime) bool) {
		r := w.byShard[id]
		if r == nil || r.leader == nil {
			return
		}
		for _, c := range r.leader.finds.calls {
			if !c.done && !yield(c.req, r.leader.leaderTime()) {
				return
			}
		}
	}
}

// pooledNames returns the names under a prefix for which a pool waits.
func (t *termEnv) pooledNames(prefix string) map[string]bool {
	names := map[string]bool{}
	for _, c := range t.finds.calls {
		if q := c.req.GetFindFree(); q.Pool != nil {
			t.workLeft -= len(q.Names)
			for _, name := range q.Names {
				if strings.HasPrefix(name, prefix) {
					names[name] = true
				}
			}
		}
	}
	return names
}
