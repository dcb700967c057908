//go:build system

package conformance

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/netns"
)

// TestMixedGroup lets a worker of each SDK join one group, and then leave it.
func TestMixedGroup(t *testing.T) {
	const partitions = 64
	netns.SkipUnlessRoot(t)
	install(t)
	bed := startTestbed(t, strictStore)
	bed.dns = startNameServer(t, 0)
	bed.dns.publish()
	var drivers []*contractDriver
	for _, l := range languages {
		drivers = append(drivers, bed.startDriver(t, l))
	}
	err := bed.try(t, drivers[0], func(group *trial) {
		var workers []*call
		var tokens map[int]uint64
		settle := func(change string, began time.Time, moved int) {
			before := tokens
			tokens = group.awaitShares(workers...)
			took := time.Since(began)
			t.Logf("figure: %s: settled after %v", change, took.Round(time.Millisecond))
			group.require(took <= 2*time.Second, "%s took %v", change, took)
			group.requireMoved(before, tokens, moved)
		}
		for _, d := range drivers {
			member := *group
			member.driver = d
			workers = append(workers, member.worker(request{Partitions: partitions}))
			settle("the join of "+d.sdk.name, time.Now(), partitions/len(workers))
		}
		for len(workers) > 1 {
			oldest, began := workers[0], time.Now()
			share := len(oldest.worked.now())
			oldest.stop()
			workers = workers[1:]
			settle("the exit of "+oldest.t.driver.sdk.name, began, share)
		}
	})
	if err != nil {
		t.Error(err)
	}
}
