package worker

import (
	"fmt"
	"slices"

	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// watchBytesPerTick bounds the responses that a leader sends to blocked Describes in one tick. Without it, one change
// of a lock with many holders and many watchers could overflow the outboxes of all gateways.
const watchBytesPerTick = 4 << 20

// watcher serves Describes, and blocks those that wait for a lock's holders to change.
//
// A call blocks only after its ReadIndex round, so every later state of this replica is a linearizable result. The call
// carries the version that its client has seen. The watcher therefore needs no state that outlives the term: the next
// leader, or the destination of a migration, makes the same comparison.
type watcher struct {
	owners
	byName map[string]*watchedLock
	locks  []*watchedLock // in order of creation (W9)
	// stale is set if an entry may have changed locks that it does not name. The next tick checks all of them.
	stale bool
	sent  int // bytes since the last tick
}

// watchedLock holds the blocked calls of one lock.
type watchedLock struct {
	name    string
	version shard.HoldersVersion // as of the last check
	calls   []blockedCall        // oldest first
	due     int                  // leading calls that blocked before the last change
}

type blockedCall struct {
	stream   StreamID
	id       uint64
	deadline Time
}

// formatVersion returns the wire form of a version, which is never empty.
func formatVersion(v shard.HoldersVersion) string { return fmt.Sprintf("%x-%x", v.Newest, v.Holders) }

// describe responds to a Describe that has passed its ReadIndex round, or blocks it.
func (wt *watcher) describe(stream StreamID, id uint64, q *nodev1.Describe) {
	w, resp := wt.w, &nodev1.Response{Id: id}
	switch {
	case wt.r.failUnlessServed(q.Name, resp):
	case q.WaitMs == 0 || q.Version != formatVersion(wt.r.m.HoldersVersion(q.Name)):
		resp.Result = &nodev1.Response_Describe{Describe: wt.l.describe(wt.r.m.Describe(q.Name))}
	case w.blockedDescribes >= w.cfg.Limits.BlockedDescribes:
		resp.Failure = wt.r.limitReached("blocked_describes", uint64(w.cfg.Limits.BlockedDescribes))
	default:
		wt.block(q.Name, blockedCall{stream, id, w.now + Time(min(q.WaitMs, maxDescribeWait))*Time(ms)})
		return
	}
	w.respond(stream, resp)
}

func (wt *watcher) block(name string, c blockedCall) {
	x := wt.byName[name]
	if x == nil {
		x = &watchedLock{name: name}
		wt.byName[name], wt.locks = x, append(wt.locks, x)
	}
	wt.check(x)
	x.calls = append(x.calls, c)
	wt.w.blockedDescribes++
}

// check makes a lock's calls due if its holders have changed or it has left the shard, and reports whether it did. The
// calls of a frozen lock stay blocked until the migration ends, because gateways would poll it.
func (wt *watcher) check(x *watchedLock) bool {
	version := wt.r.m.HoldersVersion(x.name)
	if version == x.version && wt.r.m.Owns(x.name) {
		return false
	}
	x.version, x.due = version, len(x.calls)
	return true
}

// applied responds to the calls whose locks an applied entry has changed. ops is empty for another leader's entry.
func (wt *watcher) applied(ops []op, out *shard.ApplyResult) {
	if len(wt.locks) == 0 {
		return
	}
	touch := func(name string) {
		if x := wt.byName[name]; x != nil && wt.check(x) {
			wt.respondDue(x)
		}
	}
	wt.stale = wt.stale || len(ops) != len(out.Results)
	for i := range ops {
		o := &ops[i]
		wt.stale = wt.stale || o.name == "" && o.kind != shard.KindRegister && o.kind != shard.KindUpdateLinks
		touch(o.name)
	}
	for i := range out.Events {
		touch(out.Events[i].Name)
	}
}

func (wt *watcher) tick() {
	wt.sent = 0
	wt.locks = slices.DeleteFunc(wt.locks, func(x *watchedLock) bool {
		if wt.stale {
			wt.check(x)
		}
		if wt.respondDue(x); len(x.calls) > 0 {
			return false
		}
		delete(wt.byName, x.name)
		return true
	})
	wt.stale = false
}

// respondDue responds to a lock's calls that are due or have timed out, as far as watchBytesPerTick allows.
func (wt *watcher) respondDue(x *watchedLock) {
	var shared *nodev1.Response
	var size int
	wt.remove(x, func(c blockedCall, due bool) bool {
		if !due && c.deadline > wt.w.now || wt.sent >= watchBytesPerTick {
			return false
		}
		if shared == nil {
			shared = new(nodev1.Response)
			if !wt.r.failUnlessServed(x.name, shared) {
				shared.Result = &nodev1.Response_Describe{Describe: wt.l.describe(wt.r.m.Describe(x.name))}
			}
			size = proto.Size(shared)
		}
		wt.sent += size
		wt.w.respond(c.stream,
			&nodev1.Response{Id: c.id, Result: shared.Result, Failure: shared.Failure, MovedTo: shared.MovedTo})
		return true
	})
}

// remove drops the calls of a lock for which the callback returns true.
func (wt *watcher) remove(x *watchedLock, drop func(c blockedCall, due bool) bool) {
	kept, due := x.calls[:0], x.due
	for i, c := range x.calls {
		if !drop(c, i < due) {
			kept = append(kept, c)
			continue
		}
		if wt.w.blockedDescribes--; i < due {
			x.due--
		}
	}
	if x.calls = kept; len(kept) < cap(kept)/4 { // so that memory stays proportional to the number of calls
		x.calls = append([]blockedCall(nil), kept...)
	}
}

// failAll makes all calls retry at the next leader.
func (wt *watcher) failAll() {
	for _, x := range wt.locks {
		wt.remove(x, func(c blockedCall, _ bool) bool {
			wt.r.rejectNotLeader(c.stream, c.id)
			return true
		})
	}
}

func (wt *watcher) streamClosed(s StreamID) {
	for _, x := range wt.locks {
		wt.remove(x, func(c blockedCall, _ bool) bool { return c.stream == s })
	}
}
