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

func TestResetLatencies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, start := new(Store), time.Now()
		time.Sleep(time.Second)
		s.syncs.begin()
		time.Sleep(time.Second)
		s.ResetLatencies()
		time.Sleep(time.Second)
		s.syncs.end()
		s.syncs.begin()
		time.Sleep(time.Millisecond)
		s.syncs.end()
		if got := s.syncs.since(start); len(got) != 1 || got[0] != time.Millisecond {
			t.Errorf("got the latencies %v, want only that of the sync after the reset", got)
		}
	})
}
