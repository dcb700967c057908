package core

import (
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

const (
	// maxRetryDelay bounds the delay that a rejected acquire gets, and thus the time that clients take to notice the
	// end of an overload.
	maxRetryDelay = 8 * time.Second
	// retryDelayStep reaches maxRetryDelay after 500 rejections, which even a slow gateway sends within a second.
	retryDelayStep = 16 * time.Millisecond
	// paceMemory is about the time for which a reply counts. The results of that long outweigh a burst of rejections.
	paceMemory = 4 * time.Second
)

// retryPace keeps the acquires that are shed from outnumbering those that are served. A rejection costs a third of what
// a grant does, so with a fixed retry delay the retries of a large fleet would leave no time for grants.
//
// Each recent rejection lengthens the delay, and each recent result shortens it. The delay thus settles where both are
// about equally frequent, whatever the size of the fleet and the speed of the servers.
type retryPace struct {
	delay     time.Duration // negative while results prevail
	decayedAt Time
}

func (p *retryPace) add(step time.Duration, now Time) {
	forgotten := min(float64(now-p.decayedAt)/float64(paceMemory), 1)
	p.delay = min(time.Duration(float64(p.delay)*(1-forgotten))+step, maxRetryDelay)
	p.decayedAt = now
}

// paceRetries counts the final reply to an acquire, and extends the retry delay of a new acquire that was shed. f is
// nil for a result. An acquire that may already hold or wait must be repeated promptly, so its delay is not extended.
func (cl *call) paceRetries(r *lockv1.AcquireRequest, f *lockv1.Failure) {
	p := &cl.strictRetries
	if isFastCall(r) {
		p = &cl.fastRetries
	}
	switch {
	case f == nil:
		p.add(-retryDelayStep, cl.now())
	case cl.IsNewAcquire() && codes.Code(f.Code) == codes.ResourceExhausted && reason.Of(f) == reason.Overloaded:
		p.add(retryDelayStep, cl.now())
		f.Detail.RetryAfterMs = max(f.Detail.RetryAfterMs, millis(max(p.delay, 0)))
	}
}
