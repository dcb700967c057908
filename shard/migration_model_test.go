package shard

import (
	"slices"
	"testing"
)

// testShard is a shard in TestRandomMigrations: two replicas, a clock and a reference model. The model
// implements an import by copying the source's model as of the export.
type testShard struct {
	w      *world
	id     ID
	rep    []*Machine
	log    []entry
	open   *Snapshot
	time   LeaderTime
	locks  map[string]*lockModel // owned names, including frozen ones
	frozen []frozenSpan
	regs   map[SessionID]Registration
	closed map[SessionID]Reason // sessions closed or revoked on this shard
	// limitsGeneration is the highest generation of a stamp. ownGeneration omits those of imports.
	limitsGeneration, ownGeneration uint64
}

// modelTTL is the TTL of all sessions.
const modelTTL = 1e10

// lockModel is the expected state of a lock on one shard.
type lockModel struct {
	mLimit       // meaningless while the lock is idle
	holds, queue []acquireModel
	delay        int64 // end of the lock-delay in leader time, or 0
}

// acquireModel is an expected hold or wait. endedAt is set if its session ended while the lock was frozen.
type acquireModel struct {
	session    SessionID
	seq        uint64
	mode       Mode
	permits    uint32 // of a counted acquire
	passed     uint32 // the limit of a wait without its lock's setting
	delay      int64
	minHold    int64
	options    Options
	grantedAt  int64
	token      Token
	deadline   int64 // wait deadline
	endedAt    int64
	expired    bool // or revoked
	closedHere bool // or revoked; the source of its migration may still renew it
}

func (a *acquireModel) is(s SessionID, seq uint64) bool { return a.session == s && a.seq == seq }

func (p *lockModel) clone() *lockModel {
	return &lockModel{p.mLimit, slices.Clone(p.holds), slices.Clone(p.queue), p.delay}
}

func (p *lockModel) idle() bool { return len(p.holds)+len(p.queue) == 0 }

func (p *lockModel) permits() (n uint32) {
	for _, a := range p.holds {
		n += a.permits
	}
	return n
}

// grantWaiters grants the grantable waiters. Their tokens are filled in later from the machine's events.
func (p *lockModel) grantWaiters(now int64) {
	for len(p.queue) > 0 && p.delay == 0 {
		a := p.queue[0]
		if len(p.holds) > 0 && (a.mode == Exclusive || p.holds[0].mode == Exclusive) ||
			p.permits()+a.permits > p.limit && a.mode == Counted {
			return
		}
		p.queue = p.queue[1:]
		a.grantedAt = now
		p.holds = append(p.holds, a)
	}
	if len(p.queue) == 0 && p.delay <= now {
		p.delay = 0
	}
}

// end removes the acquires that the callback reports as gone, and starts their lock-delays and minimum holds.
func (p *lockModel) end(now int64, over func(a *acquireModel) (at int64, expired, gone bool)) {
	for _, list := range []*[]acquireModel{&p.holds, &p.queue} {
		*list = slices.DeleteFunc(slices.Clone(*list), func(a acquireModel) bool {
			at, expired, gone := over(&a)
			if expired {
				at += a.delay
			}
			if gone && a.token != 0 && at > now {
				p.delay = max(p.delay, at)
			}
			if gone && a.token != 0 && a.grantedAt+a.minHold > now {
				p.delay = max(p.delay, a.grantedAt+a.minHold)
			}
			return gone
		})
	}
	p.grantWaiters(now)
}

// endRetained removes the acquires of ended sessions after an unfreeze or activation.
func (p *lockModel) endRetained(now int64) {
	p.end(now, func(a *acquireModel) (int64, bool, bool) { return a.endedAt, a.expired, a.endedAt != 0 })
}

// activate starts serving an incoming span.
func (s *testShard) activate(f frozenSpan, leases []SpanLease) {
	s.frozen = slices.DeleteFunc(s.frozen,
		func(o frozenSpan) bool { return o.migration == f.migration && o.span == f.span })
	now := int64(s.time)
	for name, p := range s.locks {
		if !f.sel.Contains(name) {
			continue
		}
		for i := range p.holds {
			if a := &p.holds[i]; a.closedHere {
				s.w.count[map[bool]string{true: "revoked", false: "closed"}[a.expired]+" at the destination"]++
				a.endedAt = now + modelTTL
				if j := slices.IndexFunc(leases, func(l SpanLease) bool { return l.Session == a.session }); j >= 0 {
					a.endedAt = now + leases[j].Remaining
				}
			}
		}
		p.endRetained(now)
	}
}

// markClosed marks the acquires of sessions that were closed or revoked at the destination as ended.
func (p *lockModel) markClosed(now int64, closed map[SessionID]Reason) {
	for _, list := range [][]acquireModel{p.holds, p.queue} {
		for i := range list {
			a := &list[i]
			a.closedHere = a.endedAt == 0 && closed[a.session] != ReasonNone
			if a.closedHere {
				a.endedAt, a.expired = now, closed[a.session] == ReasonRevoked
			}
		}
	}
}

// translateTimes shifts all times to the destination's leader time.
func (p *lockModel) translateTimes(shift int64) {
	if p.delay != 0 {
		p.delay = max(p.delay+shift, 1)
	}
	for _, list := range [][]acquireModel{p.holds, p.queue} {
		for i := range list {
			if list[i].deadline != never {
				list[i].deadline += shift
			}
			list[i].grantedAt += shift
			if list[i].endedAt != 0 {
				list[i].endedAt += shift
			}
		}
	}
}

func (s *testShard) frozenAt(name string) *frozenSpan {
	for i := range s.frozen {
		if s.frozen[i].sel.Contains(name) {
			return &s.frozen[i]
		}
	}
	return nil
}

// endSession removes a session's acquires from the model, or marks them as ended if they are frozen. An expiry
// spares the incoming ones.
func (s *testShard) endSession(id SessionID, reason Reason) {
	now, expired := int64(s.time), reason == ReasonExpired || reason == ReasonRevoked
	for name, p := range s.locks {
		f := s.frozenAt(name)
		if f != nil && f.incoming && reason == ReasonExpired {
			continue
		}
		if f == nil {
			p.end(now, func(a *acquireModel) (int64, bool, bool) {
				return now, expired, a.session == id && a.endedAt == 0
			})
			continue
		}
		for _, list := range [][]acquireModel{p.holds, p.queue} {
			for i := range list {
				if list[i].session == id && list[i].endedAt == 0 {
					list[i].endedAt, list[i].expired, list[i].closedHere = now, expired, reason != ReasonExpired
				}
			}
		}
	}
	delete(s.regs, id)
}

// numAcquires counts a session's live holds and waits that are incoming, and the others.
func (s *testShard) numAcquires(id SessionID) (incoming, others int) {
	for name, p := range s.locks {
		for _, a := range slices.Concat(p.holds, p.queue) {
			switch f := s.frozenAt(name); {
			case a.session != id || a.endedAt != 0:
			case f != nil && f.incoming:
				incoming++
			default:
				others++
			}
		}
	}
	return incoming, others
}

// granted checks that the model predicted a grant and that its token increased, then records the token.
func (s *testShard) granted(name string, id SessionID, seq uint64, token Token) {
	t := s.w.t
	p := s.locks[name]
	i := slices.IndexFunc(p.holds, func(a acquireModel) bool { return a.is(id, seq) })
	if i < 0 || p.holds[i].token != 0 {
		t.Fatalf("shard %d: %s was granted out of order to session %d (seq %d)", s.id, name, id[0], seq)
	}
	if token <= s.w.last[name] {
		t.Fatalf("shard %d: %s: token %d after %d", s.id, name, token, s.w.last[name])
	}
	p.holds[i].token, s.w.last[name] = token, token
}

// compare checks a random replica against the model.
func (s *testShard) compare() {
	t, m := s.w.t, s.rep[s.w.rng.Intn(len(s.rep))]
	if m.LimitsGeneration() != s.limitsGeneration {
		t.Fatalf("shard %d: got the generation of limits %d, want %d", s.id, m.LimitsGeneration(), s.limitsGeneration)
	}
	for _, name := range s.w.names {
		p := s.locks[name]
		if m.Owns(name) != (p != nil) {
			t.Fatalf("shard %d: owns %s: %v, want %v", s.id, name, m.Owns(name), p != nil)
		}
		v := m.Describe(name)
		if p == nil {
			if v.Mode != 0 {
				t.Fatalf("shard %d has state for %s, which it does not own", s.id, name)
			}
			continue
		}
		if len(v.Holders) != len(p.holds) || len(v.Queue) != len(p.queue) ||
			v.Delayed != max(0, p.delay-int64(s.time)) ||
			!p.idle() && (v.Limit != p.limit || v.OverriddenLimit != p.overriddenLimit()) {
			t.Fatalf("shard %d: %s\n got %+v\nwant %+v at %d", s.id, name, v, *p, s.time)
		}
		for i, h := range v.Holders {
			if h.Client != s.w.client(p.holds[i].session) || h.Token != p.holds[i].token || h.Mode != p.holds[i].mode ||
				h.Options != p.holds[i].options {
				t.Fatalf("shard %d: %s: holder %+v, want %+v", s.id, name, h, p.holds[i])
			}
		}
		for i, q := range v.Queue {
			if q.Client != s.w.client(p.queue[i].session) {
				t.Fatalf("shard %d: %s: the queue is out of order: %+v, want %+v", s.id, name, v.Queue, p.queue)
			}
		}
	}
}

// checkOwnership checks that each name is served by at most one shard and owned by at least one.
func (w *world) checkOwnership() {
	for _, name := range w.names {
		serving, has := 0, 0
		for _, s := range w.shards {
			if place, _ := s.rep[0].Locate(name); place == LocationLocal {
				serving++
			}
			if s.rep[0].Owns(name) {
				has++
			}
		}
		if serving > 1 || has == 0 {
			w.t.Fatalf("%s: %d shards serve it, %d have it", name, serving, has)
		}
	}
}

// requireResult fails the test, printing the command and its result, unless ok is set.
func requireResult(t testing.TB, ok bool, c Command, r Result) {
	t.Helper()
	if !ok {
		t.Fatalf("unexpected result\n %+v\n %+v %+v\n %+v", c, c.Migration, r, r.Migration)
	}
}
