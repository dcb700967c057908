package core

import (
	"fmt"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

const (
	// admissionRound is long enough for the first acquires of a round's sessions to show congestion.
	admissionRound = time.Second
	// minAdmissions is the window during congestion. It keeps a flood of acquires from excluding all new sessions.
	minAdmissions = 16
	// maxAdmissions is the initial window, which is no limit in practice.
	maxAdmissions = 1 << 20
	// growthDivisor limits the growth of the sessions with a stream to an eighth per round, which a cluster that still
	// renews quickly has the reserve for.
	growthDivisor = 8
	// pauseDivisor relates a pause of admission to the age of the backlog; see admission.pause.
	pauseDivisor = 3
	// The retries of rejected sessions are spread over at most the age of the backlog, within these bounds.
	minRetrySpread, maxRetrySpread = 8 * time.Second, 30 * time.Second
)

// admission limits the rate of new sessions. Renewals cannot be shed, so a cluster can avoid their load only by
// rejecting the session. Existing sessions are not limited.
//
// As in TCP, a window of sessions per round is halved by a round with congestion, and doubled by one without. Opening a
// session involves no node, so thousands could open before their load shows. The number with a stream therefore also
// grows by at most an eighth per round.
type admission struct {
	*env
	// loaded reports whether the gateway has enough work in flight to cause queueing.
	loaded func() bool

	size        int64
	window      share.Pool[string] // the sessions of this round
	maxStreams  int                // during this round
	congested   bool               // at some time in this round
	roundEnd    Time
	pausedUntil Time
	// The sessions that were rejected since backlogStart will have retried by backlogEnd.
	backlogStart, backlogEnd Time

	// These count the sessions in use; see session_use.go.
	uses      map[shard.SessionID]*sessionUse
	byAccount share.Pool[string]
	streaming int // the uses that have a stream
}

func (a *admission) init(e *env, loaded func() bool) {
	*a = admission{env: e, loaded: loaded, size: maxAdmissions, uses: map[shard.SessionID]*sessionUse{}}
	a.byAccount.Capacity = int64(e.cfg.Limits.Sessions)
}

// admitSession returns the rejection of an account's new session, or nil.
func (a *admission) admitSession(account string, st *stream) *lockv1.Failure {
	streams, limit := a.streaming, a.cfg.Limits.Sessions
	if st.lasts() {
		streams++
	}
	if own, free := a.byAccount.UsedBy(account), int64(limit-len(a.uses)); !share.Admits(own, 1, free) {
		cause := fmt.Sprintf("this gateway's limit of %d sessions", limit)
		if free > 0 { // the other accounts are not delayed
			return overloaded(fmt.Sprintf("%q has its share of %s", account, cause), a.jitter(maxRetrySpread))
		}
		a.advance(a.now(), streams, true)
		return overloaded(cause+" is reached", a.retryDelay(a.now(), a.cfg.Random()))
	}
	if !a.manySessions() {
		return nil
	}
	full := a.paused()
	congested := a.loaded() &&
		slices.ContainsFunc(a.routes.Shards, func(s *route.Shard) bool { return s.Local && s.Congested() })
	a.advance(a.now(), streams, full || congested)
	if !full && streams <= a.maxStreams && a.window.Take(account, 1) {
		return nil
	}
	return overloaded(tooFast, a.retryDelay(a.now(), a.cfg.Random()))
}

// admitFirstAcquire returns the rejection of the first acquire of a new session, or nil. Until then the session has
// caused no renewal at any node, so its admission says nothing about the cluster's capacity. It does not join the
// backlog, which a loop of acquires could otherwise prolong.
func (a *admission) admitFirstAcquire() *lockv1.Failure {
	if !a.manySessions() || !a.paused() {
		return nil
	}
	return overloaded(tooFast, a.pausedUntil-a.now()+a.jitter(minRetrySpread))
}

// manySessions reports whether the gateway has enough sessions to be the cause of queueing.
func (a *admission) manySessions() bool { return len(a.uses) >= route.MinInFlight }

// paused reports whether admission is paused, after extending the pause if renewals are slow.
func (a *admission) paused() bool {
	if a.routes.RenewalsSlow() {
		a.pause(a.now())
	}
	return a.now() < a.pausedUntil
}

const tooFast = "new sessions arrive faster than the cluster can serve them"

func (a *admission) jitter(limit time.Duration) time.Duration {
	return time.Millisecond + time.Duration(a.cfg.Random()%uint64(limit))
}

func overloaded(cause string, delay time.Duration) *lockv1.Failure {
	return &lockv1.Failure{
		Code:    int32(codes.ResourceExhausted),
		Message: cause + "; retry later",
		Detail:  &lockv1.ErrorDetail{Reason: reason.Overloaded, RetryAfterMs: millis(delay)},
	}
}

// advance starts a round if one is due, and sizes the window for the current state of the cluster.
func (a *admission) advance(now Time, streams int, congested bool) {
	if now >= a.roundEnd {
		if a.congested {
			a.size = max(min(a.size, a.window.Used())/2, minAdmissions)
		} else {
			a.size *= 2
		}
		idleRounds := (now - a.roundEnd) / admissionRound
		a.size = min(a.size<<min(idleRounds, 20), maxAdmissions)
		a.window.Clear()
		a.maxStreams = max(streams, route.MinInFlight) * (growthDivisor + 1) / growthDivisor
		a.congested, a.roundEnd = false, now+admissionRound
	}
	a.window.Capacity = a.size
	if congested {
		a.window.Capacity, a.congested = minAdmissions, true
	}
}

// pause admits no session for a round, or for a third of the backlog's age. A lasting backlog would otherwise use every
// moment of fast renewals, until the nodes had no reserve for a garbage collection or an election.
func (a *admission) pause(now Time) {
	d := admissionRound
	if now < a.backlogEnd+admissionRound {
		d = min(max(d, (now-a.backlogStart)/pauseDivisor), maxRetrySpread)
	}
	a.pausedUntil = now + d
}

// retryDelay spreads the retries so that about twice as many arrive as can be admitted. A rejection costs as much as
// several renewals, so a fixed delay would let a large backlog overload the gateway.
func (a *admission) retryDelay(now Time, random uint64) time.Duration {
	if now >= a.backlogEnd+admissionRound {
		a.backlogStart = now
	}
	perRound := min(a.window.Capacity, int64(a.maxStreams/(growthDivisor+1)))
	limit := min(max(now-a.backlogStart, minRetrySpread), maxRetrySpread)
	spread := min(max(a.backlogEnd-now, 0)+admissionRound/Time(2*perRound), limit)
	a.backlogEnd = now + spread
	return max(a.roundEnd, a.pausedUntil) - now + time.Millisecond + Time(random%uint64(spread+1))
}
