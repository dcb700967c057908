package host

import (
	"testing"

	"github.com/mortise-lock/mortise/node/worker"
)

// The followers of a stalled worker keep receiving its heartbeats, but replace it if it does not resume.
func TestStalledWorker(t *testing.T) {
	c := newTestClusterOf(t, 3, func(_ int, cfg *Config) { cfg.Workers = 1 })
	(&testGateway{c: c}).acquire(c.init(1), 1, "held")
	lead := worker.NodeID(c.leader() + 1)
	n, other := c.nodes[lead-1], c.nodes[lead%3]
	sent := &n.member.Load().Transport.Stats.Sent
	start := sent.Load()
	c.eventually("heartbeats", func() bool { return sent.Load() > start+20 })
	stalled, resume := make(chan struct{}), make(chan struct{})
	defer close(resume)
	go n.member.Load().Loops()[0].Call(func(*worker.Worker) { close(stalled); <-resume })
	<-stalled
	before := sent.Load()
	c.eventually("another leader", func() bool {
		now := other.leaders.Get(1).Leader
		return now != 0 && now != lead
	})
	if n := sent.Load() - before; n < 4 {
		t.Errorf("%d messages were sent during the stall, want at least two for each follower", n)
	}
}
