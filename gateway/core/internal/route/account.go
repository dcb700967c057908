package route

import (
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
)

// load counts work in flight by account. It has no zero entries.
type load map[string]int

func (l load) add(account string, delta int) {
	if n := l[account] + delta; n == 0 {
		delete(l, account)
	} else {
		l[account] = n
	}
}

// heavy reports whether an account's next request would be part of the cause of queueing. That is so if MinInFlight
// were reached with every active account having as much in flight. Under an even load this holds for all accounts.
//
// From MinInFlight active accounts, it holds even for one with nothing in flight. Otherwise nothing would limit
// thousands of accounts that overload a node with one call at a time each (G15).
func (l load) heavy(account string) bool { return (l[account]+1)*len(l) >= MinInFlight }

// AddLoad changes an account's work in flight by delta. Requests are counted already; the caller adds renewals.
func (d *Dispatcher) AddLoad(account string, delta int) { d.load.add(account, delta) }

// count adds delta to the counts of requests in flight.
func (n *Node) count(r *Request, delta int) {
	switch d := n.d; {
	case r.Waiting:
	case r.Msg.GetFast() != nil:
		n.fast.inFlight += delta
		d.fastLoad.add(r.Msg.Account, delta)
	default:
		if r.hadTurn {
			n.admission.count(delta)
		}
		d.busy += delta
		d.load.add(r.Msg.Account, delta)
	}
}

// backOffAccount is like backOff after a rejection of r for lack of room. It suspends only the requests of r's account,
// all of them, so that they stay in order (G15).
func (s *Shard) backOffAccount(r *Request, retryAfter time.Duration) {
	account, delay := r.Msg.Account, s.d.nextDelay(&r.backoff, retryAfter)
	if s.suspended[account] {
		return
	}
	s.suspended[account] = true
	s.d.timers.After(&timer.Timer{Fire: func() {
		delete(s.suspended, account)
		s.dispatch()
	}}, delay)
}

// readyFor reports whether r may be sent to the leader now.
func (s *Shard) readyFor(r *Request) bool { return s.Ready() && !s.suspended[r.Msg.Account] }
