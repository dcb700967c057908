package sim

import (
	"fmt"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
)

// ledger knows what sessions asked for under which number, and what the service
// has said is over. What the service has called over holds nothing from then on,
// at any moment, whatever still travels: that is stricter than the checker, which
// knows no numbers and allows for bounds of time.
type ledger map[ledgerKey]*account

type ledgerKey struct{ session, name string }

// account is that of one session at one name.
type account struct {
	open map[uint64]bool // acquires that may hold or wait
	last Time            // when the last one was closed
}

// opens notes that a session asks for a name, under a number of its own.
func (w *World) opens(session, name string, id uint64) *account {
	k := ledgerKey{session, name}
	acc := w.ledger[k]
	if acc == nil {
		acc = &account{open: map[uint64]bool{}}
		w.ledger[k] = acc
	}
	acc.open[id] = true
	return acc
}

func (a *account) close(id uint64, now Time) {
	if a.open[id] {
		delete(a.open, id)
		a.last = now
	}
}

// asks notes an operation that is about to leave.
func (s *Session) asks(op *lockv1.SessionOp) {
	if a := op.GetAcquire(); a != nil && !s.w.cfg.NoHistory {
		if s.askedFor[a.Seq] != nil {
			s.askedTwice[a.Seq] = true
		}
		s.askedFor[a.Seq] = s.w.opens(s.Name, a.Name, a.Seq)
	}
}

// told notes that the service calls an acquire over. One that ended because its
// registration did may act under the next registration yet; of one that was asked for
// twice only the answer to a cancel speaks for both askings.
func (s *Session) told(e *lockv1.SessionEvent) {
	seq := uint64(0)
	switch e := e.Event.(type) {
	case *lockv1.SessionEvent_Cancelled:
		if e.Cancelled.Failure == nil {
			seq = e.Cancelled.Seq
		}
	case *lockv1.SessionEvent_Released:
		if e.Released.Failure == nil {
			seq = e.Released.Seq
		}
	case *lockv1.SessionEvent_Ended:
		if r := e.Ended.Reason; (r == lockv1.EndReason_END_REASON_BUSY || r == lockv1.EndReason_END_REASON_WAIT_TIMEOUT) && !s.askedTwice[e.Ended.Seq] {
			seq = e.Ended.Seq
		}
	case *lockv1.SessionEvent_Waiting:
		s.waits[e.Waiting.Seq] = core.Registration{Shard: e.Waiting.Shard, Number: e.Waiting.Registration}
	case *lockv1.SessionEvent_Granted:
		s.grantedElsewhere(e.Granted)
	case *lockv1.SessionEvent_RegistrationEnded:
		if len(e.RegistrationEnded.MovedToShards) > 0 {
			s.mayWaitAnew()
		}
	}
	if acc := s.askedFor[seq]; acc != nil {
		acc.close(seq, s.w.now)
		delete(s.askedFor, seq)
		delete(s.askedTwice, seq)
		delete(s.waits, seq)
	}
}

// mayWaitAnew: a registration ended of which something had moved, or may have. The
// library asks under the same number for what waited there, since it may still wait
// where it went; if it does not, its place is gone.
func (s *Session) mayWaitAnew() {
	for _, g := range s.list {
		if g.Queued {
			g.anew = anew
		}
	}
}

// grantedElsewhere: an acquire was granted under another registration than it waited
// under. If that one had no lease any more, nothing took the place along: the session
// was cut off for too long, and its library asked again under the same number when it
// came back.
func (s *Session) grantedElsewhere(e *lockv1.GrantedEvent) {
	was, waited := s.waits[e.Seq]
	delete(s.waits, e.Seq)
	if !waited || was == (core.Registration{Shard: e.Shard, Number: e.Registration}) {
		return
	}
	if c := s.covers[was]; c == nil || c.deadline <= s.c.p.local() {
		s.mayWaitAnew()
	}
}

// anew tells the numbers of acquires that may have lost their place from those that
// kept it.
const anew = 1 << 62

// settled notes that the service calls a unary acquire over.
func (h *unaryHold) settled() {
	h.account.close(h.call, h.u.w.now)
}

// shown compares a describe's answer with what was said before it was asked.
func (w *World) shown(name string, asked Time, holders []*lockv1.Holder) {
	for _, h := range holders {
		if acc := w.ledger[ledgerKey{h.Client, name}]; acc != nil && len(acc.open) == 0 && acc.last < asked {
			w.violate("P6", fmt.Sprintf("a describe of %s that was asked for at %v shows session %s as holder with token %d; at %v the service had called over all that the session had asked for",
				name, asked, h.Client, h.Token, acc.last))
		}
	}
}
