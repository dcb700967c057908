//go:build system

package conformance

import (
	"fmt"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/ops/test/machine"
)

// TestManyWaits starts all the waits at once in one client of each SDK. The SDKs take turns, because each uses all the
// CPU time that it can get.
func TestManyWaits(t *testing.T) {
	install(t)
	for _, l := range languages {
		// The blocking Python client would need a thread for each wait. It shares its core with the asyncio client.
		if l.name != python.name {
			t.Run(l.name, func(t *testing.T) { testManyWaits(t, l) })
		}
	}
}

func testManyWaits(t *testing.T, l language) {
	// A session may have 8,192 waits in a shard.
	const waits, shards, locks = 50_000, 8, 40
	machine.Watch(t)
	w := &world{Cluster: cluster.New(t), log: new(history.Log)}
	w.start(cluster.NodeSpecs(1), "--shards", fmt.Sprint(shards))
	var names []string
	for _, inShard := range w.names("queue/", locks) {
		names = append(names, inShard...)
	}
	held := startProcess(t, golang, "holder", longTTL, w.log, w.Endpoints()).startAll(names, command{})
	for _, a := range held {
		a.granted(t)
	}

	p, start := startProcess(t, l.withFewDescriptors(), l.name, longTTL, w.log, w.direct(l)), time.Now()
	defer p.Kill() // a close would take as long as the waits did
	waiting := p.startAll(slices.Repeat(names, waits/len(names)), command{TimeoutMS: noLimitMS})
	requireLimit := func(when string) {
		called := time.Now()
		isClosed(p.start(command{Name: names[0], TimeoutMS: 1000}).returned, stepTimeout)
		if took := time.Since(called); took > (second + slack).duration() {
			t.Errorf("a call with a limit of 1 s took %v %s", took, when)
		}
	}
	requireLimit("while the waits were starting")
	requireQueued := func() error {
		w.requireNoRejection()
		if got := total(t, w.Cluster, "mortise_node_waits"); got != waits {
			return fmt.Errorf("the leaders have %d waits", got)
		}
		return nil
	}
	cluster.Eventually(t, drainTime, fmt.Sprint(waits, " waits"), func() error {
		time.Sleep(time.Second) // scrapes are expensive, and nodes sample once a second
		return requireQueued()
	})
	t.Logf("figure: %s queued %d waits in %.1f s", l.name, waits, time.Since(start).Seconds())
	time.Sleep(3 * time.Second) // the metrics lag
	if err := requireQueued(); err != nil {
		t.Error(err)
	}
	requireLimit("beside the waits")
	for _, a := range held {
		a.requireKept(t)
	}
	for _, a := range waiting {
		select {
		case <-a.returned:
			t.Fatalf("a wait for %s has ended", a.base.Name)
		default:
		}
	}
}

var denialCount = regexp.MustCompile(
	`(?m)^mortise_resource_denials_total\{resource="((?:gateway|grpc|http)_\w+)"\} [1-9].*`)

// requireNoRejection requires that no limit of the gateway has rejected a call. An SDK would hide that by retrying.
func (w *world) requireNoRejection() {
	w.T.Helper()
	_, metrics, err := w.Get(w.HTTP, "/metrics")
	if err != nil {
		w.T.Fatal(err)
	}
	for _, m := range denialCount.FindAllStringSubmatch(metrics, -1) {
		if m[1] != "gateway_inbox" { // a full inbox only delays calls
			w.T.Fatalf("the gateway has rejected calls: %s", m[0])
		}
	}
}
