// Package memservice is the in-memory lock service behind package mortisetest: one unreplicated lock table behind any
// number of gateways. It favours simplicity over speed. The model takes the time as an argument, so tests control its
// clock.
//
// Applications should use package mortisetest. This package exposes the wire protocol, and is separate so that the
// SDK's own packages can be tested against it without an import cycle. Its API may change at any time.
package memservice

import (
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

// Hold is a granted acquire.
type Hold struct {
	Session        *Session
	Shard          uint32
	Reg            uint64
	Seq            uint64
	Name           string
	Token          uint64
	Mode           lockv1.Mode
	Permits        uint32
	Limit          uint32
	value          string
	delay, minHold time.Duration
	grantedAt      Time
	dead           bool // its registration ended while the lock was frozen
}

// wait is a queued acquire.
type wait struct {
	Hold
	until Time
}

// Session is the server-side state of a stream session.
type Session struct {
	ID        string
	Client    string
	TTL       time.Duration
	streamGen uint64
	stream    uint64 // 0: none
	regs      map[uint32]*registration
	listed    []*nodev1.ListedTag    // the registrations listed by the last RenewOp
	results   map[uint64]cachedResult // by seq
}

// cachedResult is the final result of an acquire, kept to deduplicate resends.
type cachedResult struct {
	shard uint32
	name  string
	cause nodev1.EndReason
}

type registration struct {
	number   uint64
	deadline Time
	epoch    uint64
	events   []*lockv1.EpochEvent // an event with a nil Kind marks a migration
	moved    []uint32             // destination shards of completed migrations
	attached bool                 // the client has been notified of this registration
}

// Model is the service. Not safe for concurrent use.
type Model struct {
	Shards  uint32
	Send    func(stream uint64, events ...*lockv1.SessionEvent)
	OnGrant func(h *Hold, now Time)
	// Reject, if set, rejects a new acquire by returning a failure.
	Reject func(op *lockv1.AcquireOp) *lockv1.Failure
	// CloseFailure, if set, is the response to every CloseOp, which then releases nothing.
	CloseFailure *lockv1.Failure

	// Defer, if set, schedules the gateway's asynchronous work. By default that work runs immediately.
	Defer func(func(now Time))

	owners     map[string]uint32     // owning shard of each migrated lock
	migrations map[string]*migration // migration in progress, by lock name
	sessions   map[string]*Session
	order      []*Session
	streams    map[uint64]*Session
	holds      []*Hold
	waits      []*wait
	delayed    map[string]Time
	reserved   map[string]Time // the end of each lock's minimum hold
	fastLocks  map[string]fastLock
	now        Time   // of the latest Tick
	next       uint64 // one counter for session IDs, fencing tokens, registration numbers and epochs
}

// New returns a model with shards numbered from 1 that delivers its events through send.
func New(shards uint32, send func(stream uint64, events ...*lockv1.SessionEvent)) *Model {
	return &Model{Shards: shards, Send: send, sessions: map[string]*Session{}, streams: map[uint64]*Session{},
		delayed: map[string]Time{}, reserved: map[string]Time{}, fastLocks: map[string]fastLock{}, next: 1000,
		owners: map[string]uint32{}, migrations: map[string]*migration{}}
}

// Holds returns all current holds.
func (m *Model) Holds() []*Hold { return m.holds }

// Waits returns the number of queued acquires.
func (m *Model) Waits() int { return len(m.waits) }

func (m *Model) shard(name string) uint32 {
	if id := m.owners[name]; id != 0 {
		return id
	}
	return 1 + uint32(len(name)+int(name[len(name)-1]))%m.Shards
}

// Frame applies a request frame received on a stream.
func (m *Model) Frame(stream uint64, f *lockv1.SessionRequest, now Time) {
	m.Tick(now)
	for _, op := range f.Ops {
		m.op(stream, op, now)
	}
}

// Hangup ends a stream. Its session keeps all holds and waits.
func (m *Model) Hangup(stream uint64) {
	if s := m.streams[stream]; s != nil && s.stream == stream {
		s.stream = 0
	}
	delete(m.streams, stream)
}

func (m *Model) op(stream uint64, op *lockv1.SessionOp, now Time) {
	s := m.streams[stream]
	switch o := op.Op.(type) {
	case *lockv1.SessionOp_Open:
		m.next++
		s = &Session{ID: fmt.Sprintf("s_%d", m.next), Client: o.Open.Client,
			TTL:       time.Duration(o.Open.GetTtlMs()) * time.Millisecond,
			streamGen: 1, stream: stream, regs: map[uint32]*registration{}, results: map[uint64]cachedResult{}}
		m.sessions[s.ID], m.streams[stream] = s, s
		m.order = append(m.order, s)
		m.Send(stream, &lockv1.SessionEvent{
			Event: &lockv1.SessionEvent_Opened{Opened: &lockv1.OpenedEvent{SessionId: s.ID, TtlMs: o.Open.GetTtlMs()}},
		})
	case *lockv1.SessionOp_Resume:
		m.resume(stream, o.Resume, now)
	case nil:
	default:
		if s == nil || s.stream != stream {
			return // the stream is not the session's current one
		}
		m.sessionOp(s, op, now)
	}
}

func (m *Model) resume(stream uint64, r *lockv1.ResumeOp, now Time) {
	s := m.sessions[r.SessionId]
	if s == nil {
		m.sendFailed(stream, codes.FailedPrecondition, reason.SessionInvalid)
		return
	}
	if r.StreamGen <= s.streamGen {
		m.sendFailed(stream, codes.Aborted, reason.StreamGenSuperseded)
		return
	}
	if s.stream != 0 {
		m.sendFailed(s.stream, codes.Aborted, reason.StreamGenSuperseded)
	}
	s.streamGen, s.stream = r.StreamGen, stream
	m.streams[stream] = s
	m.Send(stream, &lockv1.SessionEvent{
		Event: &lockv1.SessionEvent_Resumed{Resumed: &lockv1.ResumedEvent{TtlMs: uint64(s.TTL / time.Millisecond)}},
	})
}

func (m *Model) sendFailed(stream uint64, code codes.Code, reason string) {
	m.Send(stream, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Failed{Failed: &lockv1.FailedEvent{
		Failure: &lockv1.Failure{Code: int32(code), Message: reason, Detail: &lockv1.ErrorDetail{Reason: reason}}}}})
}

func (m *Model) sendInventories(s *Session) {
	for id := uint32(1); id <= m.Shards; id++ {
		m.sendInventory(s, id)
	}
}

// sendInventory sends the session's holds and waits in one shard, omitting frozen locks.
func (m *Model) sendInventory(s *Session, id uint32) {
	r := s.regs[id]
	if r == nil {
		return
	}
	r.attached = true
	inv := &lockv1.InventoryEvent{
		Shard: id, Registration: r.number, Epoch: r.epoch, MovedToShards: m.movedToShards(s, id),
	}
	for _, h := range m.holds {
		if h.Session == s && h.Shard == id && m.migrations[h.Name] == nil {
			inv.Holds = append(inv.Holds, &lockv1.InventoryHold{Seq: h.Seq, Name: h.Name, Token: h.Token})
		}
	}
	for _, w := range m.waits {
		if w.Session == s && w.Shard == id && m.migrations[w.Name] == nil {
			inv.Waits = append(inv.Waits, &lockv1.InventoryWait{Seq: w.Seq, Name: w.Name})
		}
	}
	m.Send(s.stream, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Inventory{Inventory: inv}})
}

func (m *Model) register(s *Session, shard uint32, now Time) *registration {
	r := s.regs[shard]
	if r == nil {
		m.next++
		r = &registration{number: m.next, epoch: m.next, deadline: now + s.TTL, attached: true}
		s.regs[shard] = r
	} else if !r.attached {
		m.sendInventory(s, shard) // the inventory precedes all other events of an imported registration
	}
	return r
}

func (m *Model) sessionOp(s *Session, op *lockv1.SessionOp, now Time) {
	if t := m.migrations[nameOf(op)]; t != nil {
		t.deferred = append(t.deferred, func(now Time) {
			if s.stream != 0 {
				m.sessionOp(s, op, now)
			}
		})
		return
	}
	switch o := op.Op.(type) {
	case *lockv1.SessionOp_Renew:
		if !o.Renew.Unchanged {
			s.listed = o.Renew.Known
		}
		e := &lockv1.RenewedEvent{Number: o.Renew.Number}
		for id := uint32(1); id <= m.Shards; id++ {
			r := s.regs[id]
			if r == nil {
				continue
			}
			r.deadline = max(r.deadline, now+s.TTL)
			if !r.attached {
				continue
			}
			c := &lockv1.RenewAck{Shard: id, Registration: r.number, Epoch: r.epoch}
			var known uint64
			for _, k := range s.listed {
				if k.Shard == id && k.Registration == r.number {
					known, c.ChecksumDiff = k.Epoch, int64(m.checksum(s, id)-k.Checksum)
				}
			}
			for _, ev := range r.events {
				switch {
				case ev.Epoch <= known:
				case ev.Kind == nil:
					c.EventsDropped = true
				default:
					c.Events = append(c.Events, ev)
				}
			}
			e.Acks = append(e.Acks, c)
		}
		m.Send(s.stream, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Renewed{Renewed: e}})
	case *lockv1.SessionOp_Acquire:
		m.acquire(s, o.Acquire, now)
	case *lockv1.SessionOp_Cancel:
		m.register(s, m.shard(o.Cancel.Name), now)
		m.cacheResult(s, o.Cancel.Seq, o.Cancel.Name, nodev1.EndReason_END_REASON_CANCELLED)
		if slices.ContainsFunc(m.holds, func(h *Hold) bool { return h.Session == s && h.Seq == o.Cancel.Seq }) {
			delete(m.reserved, o.Cancel.Name)
		}
		m.drop(s, o.Cancel.Seq, now)
		m.Send(s.stream, &lockv1.SessionEvent{
			Event: &lockv1.SessionEvent_Cancelled{Cancelled: &lockv1.CancelledEvent{Seq: o.Cancel.Seq}},
		})
	case *lockv1.SessionOp_Release:
		m.register(s, m.shard(o.Release.Name), now)
		e := &lockv1.ReleasedEvent{Seq: o.Release.Seq}
		if !m.drop(s, o.Release.Seq, now) && s.results[o.Release.Seq].cause != nodev1.EndReason_END_REASON_HOLD_ENDED {
			e.Failure = &lockv1.Failure{
				Code: int32(codes.FailedPrecondition), Message: "not current",
				Detail: &lockv1.ErrorDetail{Reason: reason.TokenNotCurrent},
			}
		}
		m.cacheResult(s, o.Release.Seq, o.Release.Name, nodev1.EndReason_END_REASON_HOLD_ENDED)
		m.Send(s.stream, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Released{Released: e}})
	case *lockv1.SessionOp_Inventory:
		m.sendInventories(s)
	case *lockv1.SessionOp_Close:
		stream := s.stream
		s.stream = 0
		if m.CloseFailure == nil {
			m.endSession(s, lockv1.LostReason_LOST_REASON_CLOSED, now)
		}
		closed := &lockv1.ClosedEvent{Failure: m.CloseFailure}
		m.Send(stream, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Closed{Closed: closed}})
	case *lockv1.SessionOp_Fast:
		m.Send(s.stream, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Fast{Fast: m.fastOp(s, o.Fast, now)}})
	}
}

func (m *Model) checksum(s *Session, shard uint32) (sum uint64) {
	for _, h := range m.holds {
		if h.Session == s && h.Shard == shard {
			sum += h.Seq
		}
	}
	for _, w := range m.waits {
		if w.Session == s && w.Shard == shard {
			sum += w.Seq
		}
	}
	return sum
}

// cacheResult records the final result of an acquire.
func (m *Model) cacheResult(s *Session, seq uint64, name string, cause nodev1.EndReason) {
	s.results[seq] = cachedResult{m.shard(name), name, cause}
}

func (m *Model) acquire(s *Session, a *lockv1.AcquireOp, now Time) {
	id := m.shard(a.Name)
	r := m.register(s, id, now)
	for _, h := range m.holds {
		if h.Session == s && h.Seq == a.Seq {
			m.sendGranted(h, r, now)
			return
		}
	}
	for _, w := range m.waits {
		if w.Session == s && w.Seq == a.Seq {
			m.sendWaiting(w)
			return
		}
	}
	if o, ok := s.results[a.Seq]; ok {
		m.sendEnded(s, a.Seq, o.cause, nil)
		return
	}
	if m.Reject != nil {
		if f := m.Reject(a); f != nil {
			m.sendEnded(s, a.Seq, nodev1.EndReason_END_REASON_REJECTED, f)
			return
		}
	}
	w := &wait{Hold: Hold{Session: s, Shard: id, Reg: r.number, Seq: a.Seq, Name: a.Name, Mode: a.Mode,
		Permits: a.GetPermits(), Limit: a.GetLimit(), value: a.Value,
		minHold: time.Duration(a.GetMinHoldMs()) * time.Millisecond,
		delay:   time.Duration(a.GetLockDelayMs()) * time.Millisecond},
		until: now + time.Duration(a.GetWaitMs())*time.Millisecond}
	m.waits = append(m.waits, w)
	m.grantWaiters(a.Name, now)
	if !slices.Contains(m.waits, w) {
		return
	}
	if a.GetWaitMs() == 0 {
		m.waits = slices.DeleteFunc(m.waits, func(x *wait) bool { return x == w })
		m.cacheResult(s, a.Seq, a.Name, nodev1.EndReason_END_REASON_BUSY)
		m.sendEnded(s, a.Seq, nodev1.EndReason_END_REASON_BUSY, nil)
		return
	}
	m.sendWaiting(w)
}

func (m *Model) holders(name string) (list []*lockv1.Holder) {
	for _, h := range m.holds {
		if h.Name == name {
			list = append(list, &lockv1.Holder{
				Client: h.Session.Client, Token: h.Token, Mode: h.Mode, Permits: max(h.Permits, 1), Value: h.value,
				HeldForMs: uint64(max(m.now-h.grantedAt, 0).Milliseconds()),
			})
		}
	}
	return list
}

func (m *Model) sendEnded(s *Session, seq uint64, cause nodev1.EndReason, f *lockv1.Failure) {
	e := &nodev1.Ended{Seq: seq, Reason: cause, Failure: f}
	if cause == nodev1.EndReason_END_REASON_BUSY || cause == nodev1.EndReason_END_REASON_WAIT_TIMEOUT {
		e.Holders = m.holders(s.results[seq].name)
	}
	m.Send(s.stream, &lockv1.SessionEvent{Event: &lockv1.SessionEvent_Ended{Ended: e}})
}

func (m *Model) sendWaiting(w *wait) {
	pos := 0
	for _, x := range m.waits {
		if x == w {
			break
		}
		if x.Name == w.Name {
			pos++
		}
	}
	m.Send(w.Session.stream,
		&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Waiting{Waiting: &nodev1.Waiting{Seq: w.Seq,
			Position: uint64(pos), Shard: w.Shard, Registration: w.Reg, Holders: m.holders(w.Name)}}})
}

func (m *Model) sendGranted(h *Hold, r *registration, now Time) {
	m.Send(h.Session.stream,
		&lockv1.SessionEvent{Event: &lockv1.SessionEvent_Granted{Granted: &nodev1.Granted{Seq: h.Seq,
			Token: h.Token, LeaseMs: uint64(max(r.deadline-now, 0) / time.Millisecond),
			Shard: h.Shard, Registration: r.number, Epoch: r.epoch}}})
}

// compatible reports whether w can be granted alongside the current holders.
func (m *Model) compatible(w *wait) bool {
	used := w.Permits
	for _, h := range m.holds {
		if h.Name != w.Name {
			continue
		}
		if h.Mode != w.Mode || h.Mode == lockv1.Mode_MODE_EXCLUSIVE {
			return false
		}
		used += h.Permits
	}
	return w.Mode != lockv1.Mode_MODE_COUNTED || used <= w.Limit
}

// grantWaiters grants a lock to its waiters in FIFO order until one conflicts.
func (m *Model) grantWaiters(name string, now Time) {
	for max(m.delayed[name], m.reserved[name]) <= now && m.migrations[name] == nil {
		i := slices.IndexFunc(m.waits, func(w *wait) bool { return w.Name == name })
		if i < 0 || !m.compatible(m.waits[i]) {
			return
		}
		w := m.waits[i]
		m.waits = slices.Delete(m.waits, i, i+1)
		m.next++
		h := w.Hold
		h.Token, h.grantedAt = m.next, now
		if h.minHold > 0 {
			m.reserved[name] = now + h.minHold
		}
		m.holds = append(m.holds, &h)
		if m.OnGrant != nil {
			m.OnGrant(&h, now)
		}
		m.sendGranted(&h, h.Session.regs[h.Shard], now)
	}
}

// drop removes the hold or wait of a seq and reports whether it was a hold.
func (m *Model) drop(s *Session, seq uint64, now Time) bool {
	m.waits = slices.DeleteFunc(m.waits, func(w *wait) bool {
		return w.Session == s && w.Seq == seq
	})
	for i, h := range m.holds {
		if h.Session == s && h.Seq == seq {
			m.holds = slices.Delete(m.holds, i, i+1)
			m.grantWaiters(h.Name, now)
			return true
		}
	}
	m.grantAllWaiters(now)
	return false
}

func (m *Model) grantAllWaiters(now Time) {
	var names []string
	for _, w := range m.waits {
		if !slices.Contains(names, w.Name) {
			names = append(names, w.Name)
		}
	}
	for _, n := range names {
		m.grantWaiters(n, now)
	}
}

// endSession ends all registrations of a session.
func (m *Model) endSession(s *Session, cause lockv1.LostReason, now Time) {
	for id := uint32(1); id <= m.Shards; id++ {
		m.endRegistration(s, id, cause, now)
	}
}

// LongestTTL returns the longest TTL of the sessions and fast locks of a client name, or 0.
func (m *Model) LongestTTL(client string) (ttl time.Duration) {
	for _, s := range m.order {
		if s.Client == client {
			ttl = max(ttl, s.TTL)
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
	maps.DeleteFunc(m.fastLocks, func(_ string, l fastLock) bool { return l.client == client })
	for _, s := range m.order {
		if s.Client == client {
			m.endSession(s, lockv1.LostReason_LOST_REASON_EXPIRED, now)
		}
	}
}

// endRegistration ends a registration with its holds and waits.
func (m *Model) endRegistration(s *Session, id uint32, cause lockv1.LostReason, now Time) {
	r := s.regs[id]
	if r == nil {
		return
	}
	movedTo := m.movedToShards(s, id)
	delete(s.regs, id)
	for seq, o := range s.results {
		if o.shard == id && m.migrations[o.name] == nil {
			delete(s.results, seq)
		}
	}
	m.waits = slices.DeleteFunc(m.waits, func(w *wait) bool {
		return w.Session == s && w.Shard == id && !m.markDeadIfFrozen(&w.Hold)
	})
	var gone []*Hold
	m.holds = slices.DeleteFunc(m.holds, func(h *Hold) bool {
		if h.Session == s && h.Shard == id && !m.markDeadIfFrozen(h) {
			gone = append(gone, h)
			return true
		}
		return false
	})
	m.Send(s.stream,
		&lockv1.SessionEvent{Event: &lockv1.SessionEvent_RegistrationEnded{
			RegistrationEnded: &lockv1.RegistrationEndedEvent{
				Shard: id, Registration: r.number, Reason: cause, MovedToShards: movedTo}}})
	for _, h := range gone {
		if h.delay > 0 && cause == lockv1.LostReason_LOST_REASON_EXPIRED {
			m.delayed[h.Name] = now + h.delay
		}
	}
	m.grantAllWaiters(now)
}

// Tick expires registrations, waits and lock-delays.
func (m *Model) Tick(now Time) {
	m.now = now
	for _, s := range m.order {
		for id := uint32(1); id <= m.Shards; id++ {
			if r := s.regs[id]; r != nil && r.deadline < now {
				m.endRegistration(s, id, lockv1.LostReason_LOST_REASON_EXPIRED, now)
			}
		}
	}
	for _, w := range slices.Clone(m.waits) {
		if w.until < now && m.migrations[w.Name] == nil && slices.Contains(m.waits, w) {
			m.waits = slices.DeleteFunc(m.waits, func(x *wait) bool { return x == w })
			m.cacheResult(w.Session, w.Seq, w.Name, nodev1.EndReason_END_REASON_WAIT_TIMEOUT)
			m.sendEnded(w.Session, w.Seq, nodev1.EndReason_END_REASON_WAIT_TIMEOUT, nil)
		}
	}
	m.grantAllWaiters(now)
}

// Force force-releases every hold of a lock and ends its minimum hold, unless the lock is frozen.
func (m *Model) Force(name string, now Time) {
	if m.migrations[name] != nil {
		return // the real service would retry after the migration
	}
	delete(m.reserved, name)
	for _, h := range slices.Clone(m.holds) {
		if h.Name != name {
			continue
		}
		r := h.Session.regs[h.Shard]
		r.epoch++
		lost := &lockv1.LostHold{Name: name, Token: h.Token, Seq: h.Seq, Reason: lockv1.LostReason_LOST_REASON_FORCED}
		r.events = append(r.events, &lockv1.EpochEvent{Epoch: r.epoch, Kind: &lockv1.EpochEvent_Lost{Lost: lost}})
		m.cacheResult(h.Session, h.Seq, name, nodev1.EndReason_END_REASON_HOLD_ENDED)
		m.Send(h.Session.stream, &lockv1.SessionEvent{
			Event: &lockv1.SessionEvent_Lost{
				Lost: &lockv1.LostEvent{Shard: h.Shard, Registration: r.number, Epoch: r.epoch, Hold: lost},
			},
		})
		m.holds = slices.DeleteFunc(m.holds, func(x *Hold) bool { return x == h })
	}
	m.grantAllWaiters(now)
}

// Describe returns a lock's holders and queue length.
func (m *Model) Describe(name string) *lockv1.DescribeResponse {
	d := &lockv1.DescribeResponse{Name: name, Holders: m.holders(name), Shard: m.shard(name), Version: "v"}
	for _, h := range m.holds {
		if h.Name == name {
			d.Mode, d.Limit = h.Mode, h.Limit
			d.Version += fmt.Sprint(".", h.Token)
		}
	}
	for _, w := range m.waits {
		if w.Name == name {
			d.Waiters++
		}
	}
	if len(d.Holders) == 0 {
		d.DelayedMs = uint64(max(m.delayed[name]-m.now, m.reserved[name]-m.now, 0).Milliseconds())
	}
	return d
}

// List describes the locks in use whose names have a prefix, sorted by name. Like the real service, it omits values.
func (m *Model) List(prefix string) (locks []*lockv1.DescribeResponse) {
	names := slices.AppendSeq(slices.Collect(maps.Keys(m.delayed)), maps.Keys(m.reserved))
	m.each(func(h *Hold) { names = append(names, h.Name) })
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if d := m.Describe(name); strings.HasPrefix(name, prefix) && (len(d.Holders) > 0 || d.Waiters+d.DelayedMs > 0) {
			for _, h := range d.Holders {
				h.Value = ""
			}
			locks = append(locks, d)
		}
	}
	return locks
}

// Current reports whether token belongs to a current hold of the lock.
func (m *Model) Current(name string, token uint64) bool {
	return slices.ContainsFunc(m.holds, func(h *Hold) bool { return h.Name == name && h.Token == token })
}

// String lists the state for failure messages.
func (m *Model) String() string {
	var b strings.Builder
	for _, h := range m.holds {
		fmt.Fprintf(&b, "hold %s token %d by %s seq %d\n", h.Name, h.Token, h.Session.Client, h.Seq)
	}
	for _, w := range m.waits {
		fmt.Fprintf(&b, "wait %s by %s seq %d\n", w.Name, w.Session.Client, w.Seq)
	}
	return b.String()
}
