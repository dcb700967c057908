package replay

import (
	"testing"

	"github.com/mortise-lock/mortise/placement"
)

// TestEntriesKeepTheirMeaning requires that each recorded entry has the outcome that it had in the recording build.
func TestEntriesKeepTheirMeaning(t *testing.T) {
	eachRecording(t, func(t *testing.T, r recording) {
		entries, failures := 0, 0
		for i, l := range r.Logs {
			apply, err := l.restore()
			if err != nil {
				t.Fatalf("log %d: %v", i, err)
			}
			for j, e := range l.Entries {
				entries++
				if outcome, err := apply(e); err != nil || checksum(outcome) != e.Outcome {
					t.Errorf("entry %d of log %d has changed its effect (error: %v)\n"+
						"commands: %.2000s\noutcome: %.2000s",
						j, i, err, l.describe(e), outcome)
					failures++
					break
				}
			}
			if failures == 3 {
				t.FailNow()
			}
		}
		if entries < 1000 || r.Version > placement.MaxClusterVersion {
			t.Errorf("the recording has %d entries of version %d", entries, r.Version)
		}
	})
}
