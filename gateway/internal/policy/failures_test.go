package policy

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

func TestFailureStreaks(t *testing.T) {
	var f failureStreaks
	at := func(seconds int) time.Time { return time.Unix(int64(seconds), 0) }
	for second := range 6 {
		f.add(at(second), codes.ResourceExhausted, reason.DiskFull)
		f.add(at(second), codes.ResourceExhausted, reason.QuotaExceeded) // the client's fault
		f.add(at(min(second, 2)), codes.Unavailable, reason.NoLeader)    // an election
	}
	if got := f.report(at(6)); len(got) != 1 || got[0].Reason != reason.DiskFull || got[0].Requests != 6 {
		t.Errorf("got %v, want six failures for a full disk", got)
	}
	f.add(at(20), codes.ResourceExhausted, reason.DiskFull)
	if got := f.report(at(20)); len(got) != 0 {
		t.Errorf("got %v after the streak has ended", got)
	}
	f.add(at(20), codes.Aborted, reason.CallSuperseded)
	if got := f.total.Load(); got != 14 {
		t.Errorf("%d failures in total, want 14", got)
	}
}
