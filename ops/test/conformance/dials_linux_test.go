//go:build system

package conformance

import (
	"context"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	// maxDialsPerTTL is the most that lateness may cause.
	maxDialsPerTTL = 5
	// shortOutage is the longest outage that must cause few dials: a pause of TTL/4, and the time to resume and probe.
	shortOutage = linkTTL/4 + 250*time.Millisecond
)

// A dialGroup describes one client per SDK.
type dialGroup struct {
	endpoints int
	calling   bool // it makes one call at a time, and is otherwise idle
	silenced  bool // all its endpoints are silent in the long outage
}

// A dialer is a client whose TCP connections are counted.
type dialer struct {
	dialGroup
	*process
	proxy *proxy
	held  map[uint32]*acquire // by shard
}

// dialTest is a cluster of four nodes, so that a shard can lose its quorum while others keep theirs.
type dialTest struct {
	*world
	dialers []*dialer
	probes  map[uint32]string // a name in each shard
}

// TestDials requires that a slow cluster does not have to serve handshakes as well. The traces specify which gateways
// get a request, but only a real transport shows whether that opens a connection.
//
// It is not parallel to the other tests, because their load would lengthen its outages.
func TestDials(t *testing.T) {
	install(t)
	d := &dialTest{world: startOnLoopback(cluster.New(t), cluster.NodeSpecs(4)...)}
	nodes := slices.Clone(d.Servers)
	d.gateway, d.probes = d.StartGateway("gateway", cluster.FreeAddr(t)), d.NamePerShard("probe/")
	d.locks = lockv1.NewLockServiceClient(d.Dial(d.gateway.GRPC))
	var callers []*process
	for _, g := range []dialGroup{
		{endpoints: 3}, {endpoints: 3, calling: true, silenced: true},
		{endpoints: 30, silenced: true}, {endpoints: 30, calling: true},
	} {
		for _, l := range languages {
			if p := d.startDialer(l, g); g.calling {
				callers = append(callers, p)
			}
		}
	}
	stopCalls := startPairs(t, 200*time.Millisecond, callers...)

	t.Run("pause", func(t *testing.T) {
		d.requireFewDials(t, func() { d.pause(linkTTL/4, append(nodes, d.gateway)...) })
	})
	t.Run("election", func(t *testing.T) {
		d.requireFewDials(t, func() {
			leader, _ := d.in(t).Busiest()
			d.pause(linkTTL*4/10, leader) // the election ends the outage sooner
		})
	})
	stopCalls()
	t.Run("long outage", func(t *testing.T) { d.longOutage(t, nodes) })
}

// startDialer starts a client with a lock in each shard. The holds can be suspended, so that their renewals continue
// throughout an outage.
func (d *dialTest) startDialer(l language, g dialGroup) *process {
	t, name := d.T, fmt.Sprint(l.name, "-", g.endpoints)
	if g.calling {
		name += "-calling"
	}
	proxy := startProxy(t, slices.Repeat(l.addresses(d.gateway), g.endpoints))
	p, held := startProcess(t, l, name, linkTTL, d.log, proxy.endpoints), map[uint32]*acquire{}
	for shard, names := range d.names(name+"/", 1) {
		c := command{Name: names[0], Signal: true, MaxSuspendMS: longSuspension.Milliseconds()}
		held[shard] = p.start(c).granted(t)
	}
	d.dialers = append(d.dialers, &dialer{g, p, proxy, held})
	return p
}

func (d *dialTest) pause(length time.Duration, servers ...*cluster.Server) {
	d.Signal(syscall.SIGSTOP, servers...)
	time.Sleep(length)
	d.Signal(syscall.SIGCONT, servers...)
}

// countDials returns the dials during f by client, without the clients that made none.
func (d *dialTest) countDials(f func()) map[string]int64 {
	for _, c := range d.dialers {
		c.proxy.dials.Store(0)
	}
	f()
	dials := map[string]int64{}
	for _, c := range d.dialers {
		if n := c.proxy.dials.Load(); n > 0 {
			dials[c.Name] = n
		}
	}
	return dials
}

// measureOutage keeps reading from all shards. The returned function stops that, and returns the longest time that one
// pass took. That includes any stall of the host.
func (d *dialTest) measureOutage(ctx context.Context) (stop func() time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	result := make(chan time.Duration, 1)
	go func() {
		var longest time.Duration
		for start := time.Now(); ctx.Err() == nil; start = time.Now() {
			for _, name := range d.probes {
				for !isClosed(ctx.Done(), 5*time.Millisecond) {
					if _, err := d.locks.Describe(ctx, &lockv1.DescribeRequest{Name: name}); err == nil {
						break
					}
				}
			}
			longest = max(longest, time.Since(start))
		}
		result <- longest
	}()
	return func() time.Duration {
		cancel()
		return <-result
	}
}

// requireFewDials injects a fault that should cause a short outage, which must make under 5% of the clients dial. One
// client is already 5% of this test's, so the fault is then repeated for a larger sample. Longer outages do not count.
func (d *dialTest) requireFewDials(t *testing.T, fault func()) {
	dialed, sample := 0, 0
	for range 6 {
		stop := d.measureOutage(t.Context())
		dials := d.countDials(func() {
			fault()
			time.Sleep(linkTTL / 3) // every client starts another round
		})
		outage := stop().Round(time.Millisecond)
		t.Logf("figure: dials of %d clients in an outage of %v: %v", len(d.dialers), outage, dials)
		if outage <= shortOutage || len(dials) == 0 {
			dialed, sample = dialed+len(dials), sample+len(d.dialers)
		}
		if len(dials) > 0 {
			time.Sleep(linkTTL) // until then, hedges could reuse those connections
		}
		if dialed*100 < sample*5 {
			return
		}
	}
	t.Fatalf("%d of %d clients dialed in outages of at most %v", dialed, sample, shortOutage)
}

// longOutage takes the quorum of a shard for almost two TTLs, and silences all endpoints of some clients meanwhile.
func (d *dialTest) longOutage(t *testing.T, nodes []*cluster.Server) {
	const shard = 1
	voters := d.in(t).withReplica(shard, nodes)
	start := time.Now()
	dials := d.countDials(func() {
		for _, c := range d.dialers {
			if c.silenced {
				c.proxy.set(condition{frozen: true}, c.sdk.addresses(d.gateway)...)
			}
		}
		d.Kill(voters[1:]...)
		for _, c := range d.dialers {
			if c.calling {
				c.start(command{Name: d.probes[shard], TimeoutMS: longSuspension.Milliseconds(), Signal: true})
			}
		}
		// Nothing is late in the first quarter of a TTL, so these dials all fall within one TTL.
		time.Sleep(time.Until(start.Add(linkTTL * 120 / 100)))
		for _, c := range d.dialers {
			if n := c.proxy.dials.Load(); n > maxDialsPerTTL {
				t.Errorf("%s dialed %d times within one TTL, want at most %d", c.Name, n, maxDialsPerTTL)
			}
		}
		time.Sleep(time.Until(start.Add(linkTTL * 195 / 100)))
	})
	// The proxy sees each dial with some delay, so a sliding window of one TTL could have too many by mistake.
	ttls := int64(time.Since(start)/linkTTL) + 1
	t.Logf("figure: dials within %d TTLs: %v", ttls, dials)
	for _, c := range d.dialers {
		if n := dials[c.Name]; n == 0 || n > ttls*maxDialsPerTTL {
			t.Errorf("%s (silenced: %t) dialed %d times, want 1 to %d", c.Name, c.silenced, n, ttls*maxDialsPerTTL)
		}
		c.held[shard].awaitTransition(t, "suspended")
		c.Kill() // a close would wait for the shard
	}
}

// withReplica returns those of the nodes that have a replica of a shard.
func (w *world) withReplica(shard uint32, nodes []*cluster.Server) []*cluster.Server {
	has := map[uint64]bool{}
	for _, n := range w.Status().Nodes {
		for _, r := range n.Replicas {
			if r.Shard == shard {
				has[n.Node] = true
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(nodes), func(s *cluster.Server) bool { return !has[w.NodeID(s)] })
}
