package access

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/internal/network/connlimit"
)

const (
	// maxLead bounds how long before its expiry a JWT is replaced. Token sources renew at any time up to the last
	// seconds, and those that issue a token for each call must not issue many more than they would at expiry.
	maxLead = time.Minute
	// minLead is about the time in which a client can answer.
	minLead = 100 * time.Millisecond
)

// nextLead returns how long before a JWT's expiry to ask for the next JWT, given the time that is left. It returns
// false if too little time is left. random is in [0, 1), and spreads the clients whose JWTs expire together. Each lead
// is at most half of the previous lead, so a stream is asked at most ten times for one JWT.
func nextLead(left time.Duration, random float64) (_ time.Duration, ok bool) {
	longest := min(left/2, maxLead)
	return longest - time.Duration(random*float64(longest/2)), longest >= minLead
}

// A Refresher replaces the JWT of a stream before it expires. The client therefore needs no new connection, on which
// its JWT would compete with the forged JWTs of strangers. A Refresher is safe for concurrent use.
type Refresher struct {
	pass *Pass
	ask  func()

	mu    sync.Mutex
	timer *time.Timer // of the next call of ask; nil if there is none
	asked bool        // the client may answer; this bounds its verifications
}

// StartRefresher calls ask whenever the stream's client should present its current credential, until the context of
// Watch ends. Watch must have been called. ask must not block.
func (p *Pass) StartRefresher(ask func()) *Refresher {
	r := &Refresher{pass: p, ask: ask}
	r.schedule()
	context.AfterFunc(p.watched, r.schedule)
	return r
}

// schedule replaces the timer.
func (r *Refresher) schedule() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.timer != nil {
		r.timer.Stop()
	}
	left := time.Until(r.pass.latest.Load().jwtExpiry) // negative without a JWT
	if lead, ok := nextLead(left, rand.Float64()); ok && r.pass.watched.Err() == nil {
		r.timer = time.AfterFunc(left-lead, func() {
			r.setAsked(true)
			r.ask()
			r.schedule()
		})
	}
}

func (r *Refresher) setAsked(asked bool) (previous bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	previous, r.asked = r.asked, asked
	return previous
}

// Present takes the client's answer, which is the value of an Authorization header. The stream keeps its credential
// unless the new credential is valid and has the same identity (A5). Present does not block, because the stream's
// renewals must not wait for an issuer's keys.
func (r *Refresher) Present(authorization string) {
	p := r.pass
	current := p.latest.Load()
	if !r.setAsked(false) || authorization == current.authorization {
		return
	}
	go func() {
		ctx := connlimit.WithStreamTurns(p.watched, current.identity.Name)
		a, err := p.authenticate(ctx, p.guard.current.Load(), authorization)
		if err != nil || a.identity.Name != current.identity.Name {
			return
		}
		// A verification under a replaced policy is discarded, and the client is asked again.
		old := p.latest.Load()
		if a.state == p.guard.current.Load().policyState && p.latest.CompareAndSwap(old, a) {
			p.schedule()
			r.schedule()
		}
	}()
}
