package core

import lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"

// A Unary is one attempt of a call that the caller sends itself, beside the session's streams. It shares their
// connection, so it needs a slot too (K7).
type Unary struct {
	owner any
	call  *call
}

// StartUnary requests a slot, which a ResultSlot reports unless the session ends first. previous is the failure of the
// call's previous attempt, or nil. The caller must call EndUnary, even if it stops waiting for the slot.
func (s *Session) StartUnary(now Time, owner any, listing bool, previous *lockv1.Failure, out *Output) *Unary {
	u := &Unary{owner: owner, call: s.calls.newCall(nil, &s.calls.unary)}
	u.call.unary, u.call.stalledShard = u, failure{Failure: previous}.unavailableShard()
	if listing {
		u.call.tier = &s.calls.listings
	}
	if s.begin(now, out) {
		u.call.start()
	}
	s.finish()
	return u
}

// EndUnary ends the attempt. responded is set if a gateway has responded, and f is the failure of the attempt or nil.
// An abandoned gRPC call gets no response, so its slot lasts for one backoff, as after a network error.
func (s *Session) EndUnary(now Time, u *Unary, responded bool, f *lockv1.Failure, out *Output) {
	if c := u.call; s.begin(now, out) {
		c.finish()
		if c.latest != nil {
			outcome := failure{Failure: f, broken: !responded}
			c.settleSlot(c.latest, outcome, c.retryDelay(outcome))
		}
	}
	s.finish()
}

func (u *Unary) onSlot() {
	c, s := u.call, u.call.table.s
	c.first = attempt{sentAt: s.now, earnsCredit: true}
	c.state, c.latest = callInFlight, &c.first
	c.setDue(0)
	s.out.Results = append(s.out.Results, Result{Owner: u.owner, Kind: ResultSlot, FailFast: c.stalledShard == 0})
}
