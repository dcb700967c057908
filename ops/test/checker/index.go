package checker

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// none is the index of an event that is not in the history.
const none = -1

// acquire collects the events of one acquire call. Fields that refer to events are indexes into the history,
// or none.
type acquire struct {
	call       uint64
	invoke     int
	ret        int // the Return event
	outcome    history.Outcome
	client     int
	session    string
	mode       history.Mode
	permits    uint32
	limit      uint32
	token      uint64 // fencing token, if the outcome is OK
	seq        uint64
	waiting    int // the last Waiting event
	waitingSeq uint64
	belief     *belief // the last one, so a hold that resumes must last from its grant until then
	released   int     // the Return event of the release that freed the hold
	cancelled  int     // the Return of a confirmed Cancel
	cancelling bool    // a Cancel was invoked
	floor      uint64  // greatest fencing token of the lock observed before the call
	floorEvent int     // the event in which that fencing token was observed

	minHoldChanges []int  // the Invoke events of SetMinHold calls for its grant
	minHoldSeq     uint64 // the greatest seq among those that succeeded, or 0
}

// belief is an interval in which a client acts as the holder of a lock.
type belief struct {
	begin, end int // event indexes; end is [none] if the interval outlasts the history
	invoked    int // Invoke of its acquire
	client     int
	session    string
	mode       history.Mode
	permits    uint32
	limit      uint32
	token      uint64
	// maxSuspend is the time for which the client may keep the hold after end.
	maxSuspend history.Time
}

type describe struct{ invoke, ret int }

// lock collects the events of one lock name.
type lock struct {
	name          string
	acquires      []*acquire // in order of invocation
	beliefs       []*belief  // intervals in which clients act as holders, in start order
	describes     []describe // successful Describe calls, in order of invocation
	granted       map[uint64]*acquire
	forced        []force
	rollbacks     []int          // the RolledBack events without a token
	revivals      []int          // the RolledBack events with a token
	forceReturns  []int          // the Return events of successful forced releases
	ended         map[uint64]int // by fencing token: the Return of the forced release that ended the hold
	maxToken      uint64         // greatest fencing token seen so far, while indexing
	maxTokenEvent int
	// settings has the values of each matching pattern. passedLimit is then the highest limit of an acquire.
	settings    [][]limitValue
	passedLimit uint32
}

type session struct {
	client  int
	ttl     history.Time
	closing int // index of the Invoke event of CloseSession, or none
	ended   int // index of the ClientDied or SessionOver event, or none
	forced  []force
	// regrants has the indexes of the Regranted events.
	regrants []int
}

// pause is a pause of a client process, as a range of event indexes. Its end is [none] if the client never resumed.
type pause struct{ from, to int }

// index is a history grouped by lock, session and client, with the violations found so far.
type index struct {
	ev         []history.Event
	opts       Options
	violations []Violation
	locks      map[string]*lock
	order      []*lock // in order of first appearance in the history
	sessions   map[string]*session
	clients    map[int][]*session
	pauses     map[int][]pause
	acquires   map[uint64]*acquire
	calls      map[uint64]int // index of each operation's Invoke event, by call ID
	phases     []faultPhase
	// changeReturns has the Return of each SetMinHold, by the index of its Invoke.
	changeReturns map[int]int
	// limits has the values of the settings, by pattern.
	limits map[string][]limitValue
	// visits counts the records that [index.died] has examined, so that a test can bound the cost of
	// indexing.
	visits int
}

// faultPhase is a part of the history in which either some fault or no fault is active.
type faultPhase struct {
	from     int          // index of the first event
	healedAt history.Time // time at which all faults were healed, or -1 if a fault is active
}

func newIndex(events []history.Event, opts Options) *index {
	x := &index{
		ev: events, opts: opts, locks: map[string]*lock{}, sessions: map[string]*session{},
		clients: map[int][]*session{}, pauses: map[int][]pause{}, changeReturns: map[int]int{},
		acquires: map[uint64]*acquire{}, calls: map[uint64]int{}, phases: []faultPhase{{0, 0}},
	}
	believed := map[uint64]*belief{}
	living := map[int][]*belief{} // intervals as holder, by client; some may have ended
	returned := map[uint64]bool{}
	var cancels, forced []int
	forceReturns := map[uint64]int{} // Returns of forced releases and revocations, by call
	changed := map[uint64]*acquire{} // the targets of SetMinHold, by call
	var releases, limitChanges []int
	limitReturns := map[uint64]int{} // by call
	for i := range events {
		e := &events[i]
		if i > 0 && e.At < events[i-1].At {
			x.malformed(i, "is earlier than the event before it (%v)", when(events[i-1].At))
		}
		switch e.Kind {
		case history.Invoke:
			if _, ok := x.calls[e.Call]; ok {
				x.malformed(i, "reuses a call ID")
				continue
			}
			x.calls[e.Call] = i
			switch e.Op {
			case history.ForceRelease, history.Revoke:
				forced = append(forced, i)
			case history.Cancel:
				if a := x.acquires[e.Of]; a != nil {
					a.cancelling = true
				}
			case history.SetMinHold:
				if a := x.lock(e.Name).granted[e.Token]; a != nil {
					a.minHoldChanges = append(a.minHoldChanges, i)
					changed[e.Call] = a
				}
			case history.SetLimit:
				limitChanges = append(limitChanges, i)
			case history.CloseSession:
				if s := x.session(e.Session); s.closing == none {
					s.closing = i
				}
			case history.Acquire:
				l := x.lock(e.Name)
				a := &acquire{
					call: e.Call, invoke: i, ret: none, client: e.Client, session: e.Session,
					mode: e.Mode, permits: e.Permits, limit: e.Limit, waiting: none, released: none,
					cancelled: none, floor: l.maxToken, floorEvent: l.maxTokenEvent,
				}
				l.acquires = append(l.acquires, a)
				x.acquires[e.Call] = a
			}
		case history.Return:
			inv, ok := x.calls[e.Call]
			if !ok || events[inv].Op != e.Op {
				x.malformed(i, "has no matching Invoke")
				continue
			}
			if returned[e.Call] {
				x.malformed(i, "returns a second time")
				continue
			}
			returned[e.Call] = true
			switch e.Op {
			case history.Acquire:
				x.acquireReturned(x.acquires[e.Call], i)
			case history.Describe:
				if e.Outcome == history.OK {
					l := x.lock(events[inv].Name)
					l.describes = append(l.describes, describe{inv, i})
					for _, h := range e.Holders {
						if h.Token > l.maxToken {
							l.maxToken, l.maxTokenEvent = h.Token, i
						}
					}
					opts.Stats.Describes++
				}
			case history.ForceRelease, history.Revoke:
				forceReturns[e.Call] = i
				if e.Op == history.ForceRelease && e.Outcome == history.OK {
					l := x.lock(events[inv].Name)
					l.forceReturns = append(l.forceReturns, i)
				}
			case history.Cancel:
				if e.Outcome == history.OK {
					cancels = append(cancels, i)
				}
			case history.SetMinHold:
				x.changeReturns[inv] = i
				if a := changed[e.Call]; a != nil && e.Outcome == history.OK {
					a.minHoldSeq = max(a.minHoldSeq, events[inv].Seq)
				}
			case history.SetLimit:
				limitReturns[e.Call] = i
			case history.Release:
				if e.Outcome == history.OK {
					releases = append(releases, i)
				}
			}
		case history.Waiting:
			if a := x.acquires[e.Call]; a != nil && a.ret == none {
				a.waiting, a.waitingSeq = i, e.Seq
			}
		case history.BeliefBegins:
			b := &belief{
				begin: i, invoked: i, end: none, client: e.Client, session: e.Session, mode: e.Mode, permits: e.Permits,
				limit: e.Limit, token: e.Token,
			}
			l := x.lock(e.Name)
			l.beliefs = append(l.beliefs, b)
			if old := believed[e.Call]; old != nil && (old.maxSuspend == 0 || old.token != b.token) {
				x.malformed(i, "begins a belief a second time")
			}
			believed[e.Call] = b
			if a := x.acquires[e.Call]; a != nil {
				a.belief, b.invoked = b, a.invoke
			}
			living[e.Client] = append(living[e.Client], b)
			opts.Stats.Beliefs++
		case history.BeliefEnds:
			switch b := believed[e.Call]; {
			case b == nil:
				x.malformed(i, "ends a belief that did not begin")
			case b.end == none:
				b.end, b.maxSuspend = i, e.MaxSuspend
			}
		case history.Paused:
			x.pauses[e.Client] = append(x.pauses[e.Client], pause{i, none})
		case history.Resumed:
			if p := x.pauses[e.Client]; len(p) > 0 && p[len(p)-1].to == none {
				p[len(p)-1].to = i
			}
		case history.SessionOpened:
			s := x.session(e.Session)
			s.client, s.ttl = e.Client, e.TTL
			x.clients[e.Client] = append(x.clients[e.Client], s)
		case history.SessionOver:
			if s := x.session(e.Session); s.ended == none {
				s.ended = i
			}
		case history.Regranted:
			s := x.session(e.Session)
			s.regrants = append(s.regrants, i)
		case history.ClientDied:
			x.died(e.Client, i, living[e.Client])
			delete(living, e.Client)
		case history.Forced:
			forced = append(forced, i)
		case history.RolledBack:
			l := x.lock(e.Name)
			if e.Token != 0 {
				l.revivals = append(l.revivals, i)
			} else {
				l.rollbacks = append(l.rollbacks, i)
			}
		case history.Fault:
			if x.phases[len(x.phases)-1].healedAt >= 0 {
				x.phases = append(x.phases, faultPhase{i, -1})
			}
		case history.Healed:
			x.phases = append(x.phases, faultPhase{i, e.At})
		}
	}
	for _, i := range cancels {
		if a := x.acquires[events[x.calls[events[i].Call]].Of]; a != nil {
			a.cancelled = i
		}
	}
	for _, i := range releases {
		x.release(i)
	}
	x.indexForces(forced, forceReturns)
	x.indexLimits(limitChanges, limitReturns)
	for _, l := range x.order {
		x.matchLimits(l)
		slices.SortFunc(l.describes, func(a, b describe) int { return a.invoke - b.invoke })
	}
	opts.Stats.Locks = len(x.order)
	return x
}

func (x *index) lock(name string) *lock {
	l := x.locks[name]
	if l == nil {
		l = &lock{name: name, granted: map[uint64]*acquire{}, ended: map[uint64]int{}, maxTokenEvent: none}
		x.locks[name] = l
		x.order = append(x.order, l)
	}
	return l
}

func (x *index) session(name string) *session {
	s := x.sessions[name]
	if s == nil {
		s = &session{client: -1, closing: none, ended: none}
		x.sessions[name] = s
	}
	return s
}

// acquireReturned records the Return of an acquire, and reports a fencing token that is granted twice.
func (x *index) acquireReturned(a *acquire, i int) {
	e := &x.ev[i]
	a.ret, a.outcome, a.seq = i, e.Outcome, e.Seq
	if e.Outcome != history.OK {
		return
	}
	a.token = e.Token
	l := x.lock(x.ev[a.invoke].Name)
	x.opts.Stats.Grants++
	if b := l.granted[a.token]; b != nil {
		x.report("P2", "token", i, []int{b.ret, i}, "lock %q: token %d was granted twice: to %s at %s and to %s at %s",
			l.name, a.token, b.actor(), x.at(b.ret), a.actor(), x.at(i))
	} else {
		l.granted[a.token] = a
	}
	if a.token > l.maxToken {
		l.maxToken, l.maxTokenEvent = a.token, i
	}
}

// died records that a client crashed at event i: its sessions end and it stops acting as holder.
func (x *index) died(client, i int, living []*belief) {
	x.visits += len(x.clients[client]) + len(living)
	for _, s := range x.clients[client] {
		if s.ended == none {
			s.ended = i
		}
	}
	delete(x.clients, client)
	for _, b := range living {
		if b.end == none {
			b.end = i
		}
	}
}

// release records a successful release as the end of its hold. It ignores releases during the end of a
// session, which the SDK completes locally without the server's confirmation.
func (x *index) release(i int) {
	inv := x.calls[x.ev[i].Call]
	e := &x.ev[inv]
	l := x.locks[e.Name]
	if l == nil {
		return
	}
	a := l.granted[e.Token]
	if a == nil || a.released != none {
		return
	}
	if s := x.sessions[a.session]; s != nil {
		if s.closing != none && s.closing < i || s.ended != none && s.ended > i && x.ev[s.ended].At == x.ev[i].At {
			return
		}
	}
	a.released = i
}

func (x *index) report(promise, check string, at int, events []int, format string, args ...any) {
	events = slices.DeleteFunc(events, func(i int) bool { return i < 0 || i >= len(x.ev) })
	slices.Sort(events)
	v := Violation{Promise: promise, Check: check, Text: fmt.Sprintf(format, args...), Events: slices.Compact(events)}
	if at >= 0 && at < len(x.ev) {
		v.At = x.ev[at].At
	}
	x.violations = append(x.violations, v)
}

func (x *index) malformed(i int, format string, args ...any) {
	e := &x.ev[i]
	x.report("history", "history", i, []int{i}, "event %d (%v %v of client %d, call %d, at %v) %s",
		i, e.Kind, e.Op, e.Client, e.Call, when(e.At), fmt.Sprintf(format, args...))
}

// healthySince returns the start of the fault-free period that contains event i, or false if a fault is
// active.
func (x *index) healthySince(i int) (history.Time, bool) {
	k, ok := slices.BinarySearchFunc(x.phases, i, func(q faultPhase, i int) int { return q.from - i })
	if !ok {
		k--
	}
	since := x.phases[k].healedAt
	return since, since >= 0
}
