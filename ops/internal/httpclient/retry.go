package httpclient

import (
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/proto/reason"
)

const (
	// attemptTimeout is the time after its wait_ms for which an attempt stays in flight (H12).
	attemptTimeout = 10 * time.Second
	// statusCancelled is the status of a call that the gateway gave up.
	statusCancelled = 499
	// maxDoublings keeps the exponential delays from overflowing.
	maxDoublings = 8
	// usualLateness is the time after which an attempt is late, unless all calls are slow (H12).
	usualLateness = time.Second
	// maxLateness bounds the growth of that time.
	maxLateness = 4 * time.Second
	// maxRoundTime bounds it further with many gateways, so that a round of them does not take too long.
	maxRoundTime = 12 * time.Second
)

// isTransient reports whether the next gateway may succeed where an attempt has failed (H11).
func isTransient(err error) bool {
	r, ok := errors.AsType[*rejection](err)
	switch {
	case !ok:
		return true
	case r.status == http.StatusTooManyRequests:
		return r.RetryAfterMS > 0
	case r.status >= statusCancelled:
		return r.status != http.StatusNotImplemented
	}
	return hasReason(err, reason.CallSuperseded, reason.WrongCluster)
}

func hasStatus(err error, status int) bool {
	r, ok := errors.AsType[*rejection](err)
	return ok && r.status == status
}

func hasReason(err error, reasons ...string) bool {
	r, ok := errors.AsType[*rejection](err)
	return ok && slices.Contains(reasons, r.Reason)
}

// retryDelay returns the time to wait after err, which follows the given number of failures. jitter is in [0, 1).
func retryDelay(err error, failures int, ttl time.Duration, jitter float64) time.Duration {
	backoff := min(20*time.Millisecond<<min(failures, maxDoublings), ttl/10, time.Second)
	delay := time.Duration(float64(backoff) * (1 + jitter) / 2)
	if r, ok := errors.AsType[*rejection](err); ok {
		delay += time.Duration(r.RetryAfterMS) * time.Millisecond
	}
	return delay
}

// lateAfter returns the time after its wait_ms at which an attempt is late, given the number of earlier ones (H12).
// slowest is the slowest recent response, and common the common latency: if all calls are slow, repeats only add load.
func lateAfter(attempts, gateways int, slowest, common time.Duration) time.Duration {
	doubled := min(usualLateness<<min(attempts/gateways, maxDoublings), maxRoundTime/time.Duration(gateways))
	return max(min(max(doubled, 2*slowest), maxLateness), usualLateness+common)
}

// commonLatency is how slow the cluster is at every gateway, as far as the client knows (H5, H12).
type commonLatency struct {
	latency time.Duration
	// until limits its use, because an idle client has no renewals that could lower it.
	until time.Duration
	// confirmed is the start of the newest renewal that had a result.
	confirmed time.Duration
}

// observe records a result. Only a repeat raises the latency, so that a gateway's own slowness postpones no repeat.
func (l *commonLatency) observe(sent, now, ttl time.Duration, isRepeat bool) {
	l.latency = l.at(now)
	if now-sent < l.latency || isRepeat && sent > l.confirmed {
		l.latency = now - sent
	}
	l.confirmed, l.until = max(l.confirmed, sent), now+ttl
}

func (l *commonLatency) at(now time.Duration) time.Duration {
	if now > l.until {
		return 0
	}
	return l.latency
}

// acquireWait returns the wait_ms of an acquire. Only an attempt that directly follows a busy response waits for long,
// so that an unresponsive gateway delays the others little (H8).
func acquireWait(ttl time.Duration, afterBusy bool) time.Duration {
	if afterBusy {
		return min(ttl/3, 10*time.Second)
	}
	return time.Millisecond
}
