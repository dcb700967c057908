//go:build system

package conformance

import (
	"flag"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/ops/test/machine"
)

var (
	scaleClients  = flag.Int("clients", 120, "the number of clients of TestFleetOfClients")
	scaleLocks    = flag.Int("locks", 1667, "the locks of each client of TestFleetOfClients")
	scaleDuration = flag.Duration("duration", 5*time.Minute, "how long the fleets hold their locks, or wait")
	scalePause    = flag.Duration("pause", time.Second, "the mean time between two short locks of a fleet's client")
	scaleWaiters  = flag.Int("waiters", 10_000, "the number of waiters of TestFleetOfWaiters")
	scaleTTL      = flag.Duration("fleet-ttl", linkTTL, "the session TTL of the fleets' clients")
)

// TestFleetOfClients requires that clients of the HTTP SDKs, with default settings, keep all their locks while they
// take short ones and a node restarts.
func TestFleetOfClients(t *testing.T) {
	install(t)
	machine.Watch(t)
	c := cluster.Start(t, 3)
	sdks := httpLanguages()
	var (
		clients []*process
		held    []*acquire
	)
	start := time.Now()
	for len(clients) < *scaleClients { // one client of each SDK at a time
		first := len(clients)
		for _, l := range sdks[:min(len(sdks), *scaleClients-first)] {
			name := fmt.Sprint(l.name, "-", len(clients))
			clients = append(clients, startProcess(t, l, name, *scaleTTL, &history.Log{}, l.addresses(c.Servers...)))
		}
		for _, p := range clients[first:] {
			held = append(held, p.startAll(numberedNames(p.Name+"/", *scaleLocks), command{})...)
		}
		for _, a := range held[first**scaleLocks:] {
			a.granted(t)
		}
		t.Logf("%d clients have acquired their locks after %v", len(clients), time.Since(start).Round(time.Second))
	}
	c.WaitHolds(t, len(held))
	acquired := time.Since(start)

	stopPairs := startPairs(t, *scalePause, clients...)
	end := time.After(*scaleDuration)
	time.Sleep(*scaleDuration / 3)
	node, _ := c.Busiest()
	c.Signal(syscall.SIGTERM, node)
	node.Proc.Wait(t, stepTimeout)
	c.Restart(node)
	<-end
	pairs := stopPairs()

	var lost []*acquire
	byClient := map[string]int{}
	for _, a := range held {
		select {
		case <-a.done:
			lost = append(lost, a)
			byClient[a.p.Name]++
		default:
		}
	}
	t.Logf("figure: %d clients acquired %d locks in %v, and lost %d in %v with %d short locks and a node restart",
		len(clients), len(held), acquired.Round(time.Second), len(lost), *scaleDuration, pairs)
	if len(lost) > 0 {
		reportLosses(t, lost, "locks lost by client: %v", byClient)
	}
	c.WaitHolds(t, len(held)-len(lost))
	for _, p := range clients {
		p.stop()
	}
}

// TestFleetOfWaiters requires that waiters of the HTTP SDKs, with default settings, stay queued without any command.
func TestFleetOfWaiters(t *testing.T) {
	const names, waitersPerClient = 100, 250
	install(t)
	machine.Watch(t)
	c := cluster.Start(t, 3)
	sdks := httpLanguages()
	start := func(l language, name string) *process {
		return startProcess(t, l, name, *scaleTTL, &history.Log{}, l.addresses(c.Servers...))
	}
	holder := start(sdks[0], "holder")
	for i := range names {
		holder.start(command{Name: fmt.Sprint("queue/", i), Signal: true}).granted(t)
	}
	var (
		clients []*process
		waiting []*acquire
	)
	for len(waiting) < *scaleWaiters {
		l := sdks[len(clients)%len(sdks)]
		p := start(l, fmt.Sprint(l.name, "-", len(clients)))
		clients = append(clients, p)
		for range min(waitersPerClient, *scaleWaiters-len(waiting)) {
			name := fmt.Sprint("queue/", len(waiting)%names)
			timeout := *scaleDuration + time.Hour
			waiting = append(waiting, p.start(command{Name: name, TimeoutMS: timeout.Milliseconds(), Signal: true}))
		}
		awaitWaits(t, c, len(waiting))
	}

	before := settledTotal(t, c, commandsMetric)
	time.Sleep(*scaleDuration)
	commands := settledTotal(t, c, commandsMetric) - before
	t.Logf("figure: %d waiters of %d clients caused %d commands in %v", len(waiting), len(clients), commands,
		*scaleDuration)
	if commands > 0 {
		t.Error("the log has grown")
	}
	awaitWaits(t, c, len(waiting))
	for _, p := range clients {
		p.stop()
	}
	c.WaitHolds(t, names)
	holder.stop()
}
