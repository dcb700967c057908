//go:build system

package conformance

import (
	"flag"
	"path/filepath"
	"slices"
	"testing"
)

var releasedDrivers = flag.String("released-drivers", "", "the output of ops/test/upgrade/drivers.sh for a release")

// TestLimitsOfRelease runs the drivers of a release, whose counted acquires always pass a limit.
// TestReleasedSDKsUnderLimits in ops/test/programs installs those drivers, and runs this test with them.
func TestLimitsOfRelease(t *testing.T) {
	if *releasedDrivers == "" {
		return // a skip would fail the suite
	}
	bed := startTestbed(t, strictStore)
	runEach(t, languages, func(t *testing.T, l language) {
		command := contractDrivers[l.name]
		if l.name == golang.name {
			command, l.dir = []string{"./go"}, ""
		}
		command, l.dir = slices.Concat([]string{"env", "-C", filepath.Join(*releasedDrivers, l.dir)}, command), ""
		driver := startContractDriver(t, l, command)
		for _, s := range []scenario{
			{"a setting overrides the limit", settingOverridesLimit},
			{"share", patternSkipsMembers},
			{"lock-any", patternSkipsPool},
		} {
			if err := bed.try(t, driver, s.run); err != nil {
				t.Errorf("%s: %v", s.name, err)
			}
		}
	})
}

func settingOverridesLimit(t *trial) {
	t.setLimit(t.name, 0)
	c := t.open(request{})
	first := c.start(counted(request{Limit: 9}))
	t.awaitLock(t.name, 0, 1)
	second := c.start(counted(request{Limit: 1}))
	t.awaitLock(t.name, 0, 2)
	t.setLimit(t.name, 1)
	first.succeeds()
	t.awaitLock(t.name, 1, 1)
	t.setLimit(t.name, 2)
	second.succeeds()
}

func patternSkipsPool(t *trial) {
	t.setLimit(t.name+"*", 0)
	c, r := t.open(request{}), request{Op: opLockAny, Names: t.set(2)}
	first := c.start(r).succeeds()
	c.start(r).succeeds()
	third := c.start(r)
	third.keepsWaiting(settleTime)
	first.do(opRelease).succeeds()
	third.succeeds()
}
