package storage

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mortise-lock/mortise/node/logstore/disk"
)

func TestCrashes(t *testing.T) {
	// Each letter is a run. It crashes early (c), crashes after it was stable (s), or stops gracefully (g).
	for runs, want := range map[string]uint64{
		"": 0, "c": 1, "ccc": 3, "scc": 3, "cccs": 1, "sss": 1, "gggg": 0, "cccg": 0, "cgcgc": 1,
	} {
		log, err := disk.Open(disk.Options{Dir: "log", FS: vfs.NewMem(), OnFatal: func(err error) { t.Error(err) }})
		if err != nil {
			t.Fatal(err)
		}
		for _, run := range runs {
			c := &Crashes{Storage: &Dir{Log: log}}
			err = errors.Join(err, c.Begin())
			switch run {
			case 's':
				err = errors.Join(err, c.Stable())
			case 'g':
				err = errors.Join(err, c.End(), c.Stable()) // the timer can fire during the stop
			}
		}
		c := &Crashes{Storage: &Dir{Log: log}}
		if err := errors.Join(err, c.Begin(), log.Close()); err != nil || c.Count() != want {
			t.Errorf("after %q: got %d crashes and %v, want %d", runs, c.Count(), err, want)
		}
	}
}
