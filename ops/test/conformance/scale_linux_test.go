package conformance

import (
	"flag"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
)

var (
	scaleClients  = flag.Int("clients", 0, "the number of clients of TestFleetOfClients; 0 skips it")
	scaleLocks    = flag.Int("locks", 1667, "the locks of each client of TestFleetOfClients")
	scaleDuration = flag.Duration("duration", 5*time.Minute, "how long TestFleetOfClients holds them")
)

// TestFleetOfClients requires that clients of the HTTP SDKs, with default settings, keep all their locks while a node
// restarts.
func TestFleetOfClients(t *testing.T) {
	if *scaleClients == 0 {
		t.Skip("run `make sdk-scale`")
	}
	install(t)
	c := cluster.Start(t, 3)
	sdks := slices.DeleteFunc(slices.Clone(languages), func(l language) bool { return l.grpc })
	var (
		clients []*process
		held    []*acquire
	)
	start := time.Now()
	for len(clients) < *scaleClients { // one client of each SDK at a time
		first := len(clients)
		for _, l := range sdks[:min(len(sdks), *scaleClients-first)] {
			name := fmt.Sprint(l.name, "-", len(clients))
			clients = append(clients, startProcess(t, l, name, linkTTL, &history.Log{}, l.addresses(c.Servers...)))
		}
		window := 8 * len(clients[first:]) // acquires in flight, for which the SDKs keep connections open
		for k := range *scaleLocks {
			for _, p := range clients[first:] {
				held = append(held, p.start(command{Name: fmt.Sprint(p.Name, "/", k), Signal: true}))
				if len(held) > window {
					held[len(held)-1-window].granted(t)
				}
			}
		}
		t.Logf("%d clients have acquired their locks after %v", len(clients), time.Since(start).Round(time.Second))
	}
	c.WaitHolds(t, len(held))
	acquired := time.Since(start)

	end := time.After(*scaleDuration)
	time.Sleep(*scaleDuration / 3)
	node, _ := c.Busiest()
	c.Signal(syscall.SIGTERM, node)
	node.Proc.Wait(t, stepTimeout)
	c.Restart(node)
	<-end

	lost, byClient := 0, map[string]int{}
	for _, a := range held {
		select {
		case <-a.done:
			lost++
			byClient[a.p.Name]++
		default:
		}
	}
	t.Logf("figure: %d clients acquired %d locks in %v, and lost %d in %v with a node restart", len(clients), len(held),
		acquired.Round(time.Second), lost, *scaleDuration)
	if lost > 0 {
		t.Fatalf("locks lost by client: %v", byClient)
	}
	c.WaitHolds(t, len(held))
	for _, p := range clients {
		p.stop()
	}
}
