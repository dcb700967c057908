package policy

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// A streak of failures ends after streakGap without one. It is reported from minStreak, which outlasts an election.
const streakGap, minStreak = 5 * time.Second, 4 * time.Second

// Failures returns the streaks in progress of calls that fail through no fault of their clients, and the total number
// of such calls.
func (s *Service) Failures() ([]*placementv1.FailureStreak, uint64) {
	return s.failures.report(time.Now()), s.failures.total.Load()
}

// failureStreaks counts the requests that fail through no fault of their client, by reason. It is safe for concurrent
// use. The reasons are a fixed set, which bounds it.
type failureStreaks struct {
	total atomic.Uint64 // also counts superseded calls, which have no known cause

	mu      sync.Mutex
	streaks map[string]streak
}

type streak struct {
	first, last time.Time
	count       uint64
}

func (f *failureStreaks) add(now time.Time, code codes.Code, why string) {
	if why == reason.CallSuperseded { // an SDK repeats a late acquire before it can time out
		f.total.Add(1)
	}
	if code != codes.Unavailable && code != codes.ResourceExhausted && code != codes.Internal ||
		why == "" || why == reason.QuotaExceeded || why == reason.LimitReached || why == reason.ShuttingDown {
		return
	}
	f.total.Add(1)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.streaks == nil {
		f.streaks = map[string]streak{}
	}
	s := f.streaks[why]
	if now.Sub(s.last) > streakGap {
		s = streak{first: now}
	}
	f.streaks[why] = streak{s.first, now, s.count + 1}
}

// report returns the streaks in progress.
func (f *failureStreaks) report(now time.Time) (all []*placementv1.FailureStreak) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, why := range slices.Sorted(maps.Keys(f.streaks)) {
		if s := f.streaks[why]; now.Sub(s.last) <= streakGap && s.last.Sub(s.first) >= minStreak {
			all = append(all, &placementv1.FailureStreak{
				Reason: why, Requests: s.count, DurationMs: uint64(s.last.Sub(s.first).Milliseconds()),
			})
		}
	}
	return all
}
