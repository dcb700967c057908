package disk

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestSyncLatency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(Store)
		expect := func(when string, want time.Duration) {
			t.Helper()
			if got := s.SyncLatency(); got != want {
				t.Errorf("%s: got %v, want %v", when, got, want)
			}
		}
		expect("before any sync", 0)
		s.syncs.begin()
		time.Sleep(3 * time.Second)
		expect("during a sync", 3*time.Second)
		s.syncs.end()
		time.Sleep(time.Second / 2)
		expect("soon after it", 3*time.Second)
		time.Sleep(time.Second)
		expect("once the disk is idle", 0)
	})
}
