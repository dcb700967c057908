//go:build system

package conformance

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/machine"
)

// TestFullGatewayDeliversGrants kills the gateway of clients that have more waits than the other gateway can keep
// open. Every second lock is then released. Its waiter must get the grant, although the remaining waits still fill the
// gateway (P6).
func TestFullGatewayDeliversGrants(t *testing.T) {
	const waitsPerClient, callLimit = 200, 256
	install(t)
	machine.Watch(t)
	w := startOnLoopback(cluster.New(t), cluster.NodeSpecs(1)...)
	killed := w.StartGateway("killed", cluster.FreeAddr(t))
	full := w.StartGateway("full", cluster.FreeAddr(t), fmt.Sprintf("limits: {calls: %d}\n", callLimit))
	holder := startProcess(t, golang, "holder", longTTL, w.log, golang.addresses(w.Servers[0]))
	h := w.holdAtFirst(killed, full)

	var held, waiting []*acquire
	for _, p := range h.clients {
		for i := range waitsPerClient {
			name := fmt.Sprint("queue/", p.index, "/", i)
			held = append(held, holder.lock(t, name))
			wait := command{Name: name, TimeoutMS: noLimitMS}
			if i%4 == 0 {
				wait.MinHoldMS = 1 // the grant then needs a confirmation, which is a further call
			}
			waiting = append(waiting, p.start(wait))
		}
	}
	for _, a := range waiting {
		cluster.Eventually(t, stepTimeout, "a waiter for "+a.base.Name, func() error {
			if d := w.mustDescribe(t, a.base.Name); d.Waiters != 1 {
				return fmt.Errorf("got %v", d)
			}
			return nil
		})
	}
	w.Kill(killed)
	time.Sleep(linkTTL) // a wait that is not renewed would end in this time

	for pair := range slices.Chunk(held, 2) {
		pair[0].unlock(t)
	}
	released := time.Now()
	for pair := range slices.Chunk(waiting, 2) {
		a := pair[0]
		if !isClosed(a.returned, max(time.Until(released.Add(2*linkTTL)), time.Millisecond)) {
			t.Fatalf("%s has not reached its waiter two TTLs after its release", a.base.Name)
		}
		a.granted(t)
	}
	t.Logf("figure: %d grants arrived within %.1f s", len(waiting)/2, time.Since(released).Seconds())
	for _, a := range h.held {
		a.requireKept(t)
	}
}
