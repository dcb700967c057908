// Package memservice is the in-memory lock service behind package mortisetest: one unreplicated lock table behind any
// number of gateways. It follows docs/internals/sessions.md, and favours simplicity over speed. The model takes the
// time as an argument, so tests control its clock.
//
// Applications should use package mortisetest. This package exposes the wire protocol, and is separate so that the
// SDK's own packages can be tested against it without an import cycle. This package's API may change at any time.
package memservice

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// Time is a reading of the model's clock.
type Time = time.Duration

// Model is the service. It is not safe for concurrent use.
type Model struct {
	// Reject, if set, rejects a call by returning a failure.
	Reject func(*lockv1.Call) *lockv1.Failure
	Limits map[string]uint32 // the settings by lock name, each at least 1

	shards uint32
	now    Time
	last   uint64 // the counter for session tokens, fencing tokens and registration numbers

	sessions  map[string]*session // by token
	acquires  []*acquire          // the holds and waits, in the order of their arrival
	watches   []*watch
	fastLocks map[string]fastLock
	fastWaits []fastWait // in the order of their arrival

	preserved map[string]bool // by client name; see Preserve

	// These are indexed by lock name.
	moves    map[string]uint32 // the number of calls of Move
	delayed  map[string]Time   // the end of the lock-delay
	minHolds map[string]minHold
}

// An acquire is a hold or a wait.
type acquire struct {
	*lockv1.AcquireRequest
	reg       *registration
	token     uint64 // 0 while it waits
	grantedAt Time
	confirmed bool  // its lock-delay and minimum hold apply
	call      *call // the latest request, until it has its last reply
}

// New returns a model with shards numbered from 1.
func New(shards uint32) *Model {
	return &Model{
		shards: shards, sessions: map[string]*session{}, fastLocks: map[string]fastLock{},
		moves: map[string]uint32{}, delayed: map[string]Time{}, minHolds: map[string]minHold{},
		preserved: map[string]bool{}, Limits: map[string]uint32{},
	}
}

func (m *Model) nextNumber() uint64 {
	m.last++
	return m.last
}

// Shard returns the shard that owns a lock. Names of the same length with the same last byte start in the same one.
func (m *Model) Shard(name string) uint32 {
	return 1 + (uint32(len(name))+uint32(name[len(name)-1])+m.moves[name])%m.shards
}

// filter returns the acquires for which keep is true.
func (m *Model) filter(keep func(*acquire) bool) (list []*acquire) {
	for _, a := range m.acquires {
		if keep(a) {
			list = append(list, a)
		}
	}
	return list
}

func (m *Model) holds(name string) []*acquire {
	return m.filter(func(a *acquire) bool { return a.Name == name && a.token != 0 })
}

func (m *Model) waits(name string) []*acquire {
	return m.filter(func(a *acquire) bool { return a.Name == name && a.token == 0 })
}

func (m *Model) holders(name string) (list []*lockv1.Holder) {
	for _, h := range m.holds(name) {
		list = append(list, &lockv1.Holder{
			Client: h.reg.session.client, Token: h.token, Mode: h.Mode, Permits: max(h.GetPermits(), 1),
			Options: h.Options, HeldForMs: toMillis(m.now - h.grantedAt),
		})
	}
	return list
}

// grantable reports whether a wait is the first in its queue, and can hold the lock alongside the current holders.
func (m *Model) grantable(w *acquire) bool {
	if w.Options.GetClaim() != 0 { // it passes the queue
		return len(m.holds(w.Name)) == 0
	}
	if m.now < max(m.delayed[w.Name], m.minHolds[w.Name].end) || m.waits(w.Name)[0] != w {
		return false
	}
	used := w.GetPermits()
	for _, h := range m.holds(w.Name) {
		if h.Mode != w.Mode || h.Mode == lockv1.Mode_MODE_EXCLUSIVE {
			return false
		}
		used += h.GetPermits()
	}
	return w.Mode != lockv1.Mode_MODE_COUNTED || used <= cmp.Or(m.Limits[w.Name], w.GetLimit())
}

// grantWaits grants every wait that can be granted, and then reports all changes to the watches.
func (m *Model) grantWaits() {
	defer m.respondToWatches()
	m.respondToFastWaits()
	blocked := map[string]bool{}
	for _, w := range m.acquires {
		if w.token != 0 || blocked[w.Name] {
			continue
		}
		if m.grantable(w) {
			m.grant(w)
			m.respond(w)
		} else {
			blocked[w.Name] = true
		}
	}
}

func (m *Model) grant(w *acquire) {
	w.token, w.grantedAt = m.nextNumber(), m.now
	if !w.Provisional {
		m.confirm(w)
	}
}

func (m *Model) confirm(h *acquire) {
	if o := h.Options; !h.confirmed && o.GetClaim() == 0 {
		end := h.grantedAt + fromMillis(o.GetMinHoldMs())
		m.minHolds[h.Name] = minHold{
			end: end, token: h.token, key: o.GetReservationKey(), client: h.reg.session.client, value: o.GetValue(),
		}
	}
	h.confirmed = true
}

// remove ends a hold or wait. Its open call and later repeats fail with f.
func (m *Model) remove(a *acquire, f *lockv1.Failure) {
	m.acquires = slices.DeleteFunc(m.acquires, func(b *acquire) bool { return b == a })
	a.reg.session.ended[a.Seq] = f
	if a.call != nil {
		a.call.reply(f)
	}
}

// lose removes a hold or wait that its client has not ended.
func (m *Model) lose(a *acquire, cause lockv1.LostReason) {
	if a.token == 0 {
		m.remove(a, failure(codes.FailedPrecondition, reason.StaleRequest))
		return
	}
	m.remove(a, failure(codes.FailedPrecondition, reason.HoldEnded))
	s := a.reg.session
	s.lost[a.token] = cause
	for _, st := range s.streams {
		st.send(&lockv1.StreamResponse{Renew: []string{s.token}})
	}
}

// expire ends the registrations of the selected acquires (T8).
func (m *Model) expire(selected func(*acquire) bool) {
	for _, a := range m.filter(selected) {
		delete(a.reg.session.regs, a.reg.shard)
		if a.confirmed {
			m.delayed[a.Name] = max(m.delayed[a.Name], m.now+fromMillis(a.Options.GetLockDelayMs()))
		}
		m.lose(a, lockv1.LostReason_LOST_REASON_EXPIRED)
	}
	m.grantWaits()
}

// Tick advances the clock. It ends the leases, lock-delays, minimum holds and polls that are due.
func (m *Model) Tick(now Time) {
	m.now = now
	for _, a := range m.acquires {
		if m.preserved[a.reg.session.client] {
			a.reg.renew(now)
		}
	}
	m.expire(func(a *acquire) bool { return a.reg.deadline < now })
	for _, a := range m.acquires {
		if a.call != nil && now >= a.call.waitUntil {
			m.respond(a)
		}
	}
}

// LongestTTL returns the longest TTL of the sessions and fast locks of a client name, or 0.
func (m *Model) LongestTTL(client string) (ttl time.Duration) {
	for _, s := range m.sessions {
		if s.client == client {
			ttl = max(ttl, s.ttl)
		}
	}
	for _, l := range m.fastLocks {
		if l.client == client {
			ttl = max(ttl, l.ttl)
		}
	}
	return ttl
}

// Expire ends the leases of all sessions and fast locks of a client name, regardless of their deadlines.
func (m *Model) Expire(client string, now Time) {
	m.Tick(now)
	maps.DeleteFunc(m.fastLocks, func(_ string, l fastLock) bool { return l.client == client })
	m.expire(func(a *acquire) bool { return a.reg.session.client == client })
}

// Preserve selects whether the sessions of a client name keep a full TTL without renewals, as they do in an outage.
func (m *Model) Preserve(client string, on bool, now Time) {
	m.Tick(now)
	m.preserved[client] = on
}

// InvalidateTokens makes the service reject the tokens of all existing sessions, as after a rotation of its key.
func (m *Model) InvalidateTokens() { clear(m.sessions) }

// Sessions returns the number of sessions with valid tokens.
func (m *Model) Sessions() int { return len(m.sessions) }

// Force force-releases every hold of a lock and ends its minimum hold.
func (m *Model) Force(name string, now Time) {
	m.Tick(now)
	delete(m.minHolds, name)
	for _, h := range m.holds(name) {
		h.reg.raiseEpoch(h.Seq)
		m.lose(h, lockv1.LostReason_LOST_REASON_FORCED)
	}
	m.grantWaits()
}

// Move migrates a lock to the next shard in one step, which changes the tags of its holds and waits.
func (m *Model) Move(name string, now Time) {
	m.Tick(now)
	m.moves[name]++
	for _, a := range m.filter(func(a *acquire) bool { return a.Name == name }) {
		from := a.reg
		from.raiseEpoch(a.Seq)
		a.reg = m.register(from.session, name)
		a.reg.deadline = max(a.reg.deadline, from.deadline)
	}
}

// Describe returns a lock's holders and queue length.
func (m *Model) Describe(name string) *lockv1.DescribeResponse {
	d := &lockv1.DescribeResponse{
		Name: name, Holders: m.holders(name), Waiters: uint64(len(m.waits(name))), Shard: m.Shard(name), Version: "v",
		Reservation: m.reservation(name),
	}
	for _, h := range m.holds(name) {
		d.Mode, d.Limit = h.Mode, cmp.Or(m.Limits[name], h.GetLimit())
		d.Version += fmt.Sprint(".", h.token)
	}
	if r := d.Reservation; r != nil {
		d.Version += fmt.Sprint("/", r.Handle, "/", m.minHolds[name].end)
	}
	if len(d.Holders) == 0 {
		d.DelayedMs = toMillis(max(m.delayed[name], m.minHolds[name].end) - m.now)
	}
	return d
}

// List describes the locks in use whose names have a prefix, sorted by name. Like the real service, it omits the values
// of holds.
func (m *Model) List(prefix string) (locks []*lockv1.DescribeResponse) {
	names := slices.AppendSeq(slices.Collect(maps.Keys(m.delayed)), maps.Keys(m.minHolds))
	for _, a := range m.acquires {
		names = append(names, a.Name)
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		d := m.Describe(name)
		if strings.HasPrefix(name, prefix) && (len(d.Holders) > 0 || d.Waiters+d.DelayedMs > 0) {
			for _, h := range d.Holders {
				h.Options = nil
			}
			locks = append(locks, d)
		}
	}
	return locks
}

// Lease returns the end of the lease of a hold, or false if the token does not belong to a current hold of the lock.
func (m *Model) Lease(name string, token uint64) (end Time, ok bool) {
	for _, h := range m.holds(name) {
		if h.token == token {
			return h.reg.deadline, true
		}
	}
	return 0, false
}

// Len returns the number of holds and waits.
func (m *Model) Len() int { return len(m.acquires) }

// String lists the holds and waits, for failure messages.
func (m *Model) String() string {
	var b strings.Builder
	for _, a := range m.acquires {
		fmt.Fprintf(&b, "%s: client %s, seq %d, token %d\n", a.Name, a.reg.session.client, a.Seq, a.token)
	}
	return b.String()
}

func failure(code codes.Code, cause string) *lockv1.Failure {
	return &lockv1.Failure{Code: int32(code), Message: cause, Detail: &lockv1.ErrorDetail{Reason: cause}}
}

func fromMillis(ms uint64) time.Duration { return time.Duration(ms) * time.Millisecond }

// toMillis rounds down, and returns 0 for a negative duration.
func toMillis(d time.Duration) uint64 { return uint64(max(d, 0).Milliseconds()) }
