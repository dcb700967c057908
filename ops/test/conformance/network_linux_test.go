//go:build system

package conformance

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/netns"
)

const (
	// longTTL outlasts a case, so that no expiry hides a hold or wait that the client should have ended.
	longTTL = 10 * time.Minute
	// maxCallers bounds the drivers that run at a time.
	maxCallers = 24
)

// networkCases are the faults that affect only one client, and the ways in which it can give up.
var networkCases = []struct {
	name string
	run  func(*caller)
}{
	{"slow DNS", hangingAddress{dnsDelay: 3500 * time.Millisecond}.run},
	{"first address hangs", hangingAddress{}.run},
	{"other endpoint hangs", hangingAddress{otherEndpoint: true}.run},
	{"DNS outage", hangingAddress{outage: true}.run},
	{"address changes", hangingAddress{moves: true}.run},
	{"slow link", func(c *caller) { c.slowLink(linkTTL * 4 / 10) }},
	{"very slow link", func(c *caller) { c.slowLink(linkTTL * 65 / 100) }},
	{"slow connect", (*caller).slowConnect},
	{"no gateway", (*caller).noGateway},
	{"frozen gateway", (*caller).frozenGateway},
	{"foreign gateway", (*caller).foreignGateway},
	{"configured cluster", (*caller).configuredCluster},
	{"cancel", (*caller).cancel},
	{"maximum hold and close", (*caller).maxHoldAndClose},
}

// TestNetwork runs every SDK through the networkCases, and then through two faults of the cluster.
//
// It is not parallel to the other tests, because starting its processes could exhaust their short leases.
func TestNetwork(t *testing.T) {
	netns.SkipUnlessRoot(t)
	install(t)
	w := startNodes(cluster.NewSecure(t), 3)
	foreign := startForeignCluster(w)
	var (
		running  sync.WaitGroup
		starting sync.Mutex
	)
	slots := make(chan struct{}, maxCallers)
	for i, nc := range networkCases {
		for _, l := range languages {
			slots <- struct{}{}
			running.Go(func() {
				defer func() { <-slots }()
				t.Run(nc.name+"/"+l.name, func(t *testing.T) {
					nc.run(&caller{
						subject: &subject{language: l, w: w, log: w.log}, t: t, starting: &starting,
						prefix:   fmt.Sprint(l.name, "/", i, "/"),
						gateways: l.addresses(w.Servers...), foreign: l.addresses(foreign)[0],
					})
				})
			})
		}
	}
	running.Wait()
	w.WaitHolds(t, 0)
	t.Run("close at a cut-off gateway", func(t *testing.T) { closeAtCutOffGateway(w.in(t)) })
	t.Run("disaster recovery", func(t *testing.T) { disasterRecovery(w.in(t)) })
}

// startForeignCluster returns the only node of a second cluster, whose certificates the clients of w trust.
func startForeignCluster(w *world) *cluster.Server {
	c := cluster.New(w.T)
	c.CA = w.CA
	if err := os.WriteFile(c.CAFile(), w.CA.Cert, 0o600); err != nil {
		w.T.Fatal(err)
	}
	c.Launch(c.AddNodes(cluster.NodeSpec{Name: "foreign"})...)
	c.Init()
	c.WaitReady(c.Servers...)
	return c.Servers[0]
}

// caller is the client of one of the networkCases. Its process is the subject's holder.
type caller struct {
	*subject
	t        *testing.T
	prefix   string   // of its locks
	gateways []string // of the cluster
	foreign  string   // a gateway of another cluster
	starting *sync.Mutex
	held     *acquire // its first lock
}

// start starts the process, and acquires its first lock.
func (c *caller) start(ttl time.Duration, endpoints []string, env ...string) {
	c.t.Helper()
	// Drivers start in turn, because a runtime that loads needs a whole CPU.
	c.starting.Lock()
	started := sync.OnceFunc(c.starting.Unlock)
	defer started()
	c.holder = startProcess(c.t, c.language, c.name, ttl, c.log, endpoints, slices.Concat(c.w.env, env)...)
	c.holder.await(c.t, c.holder.started, "the start")
	started()
	c.held = c.lock("held")
}

// startAt starts the process with a proxy to some gateways, and makes it begin with the first.
func (c *caller) startAt(ttl time.Duration, gateways ...string) {
	c.t.Helper()
	c.proxy = startProxy(c.t, gateways)
	c.proxy.set(condition{down: true}, gateways[1:]...)
	c.start(ttl, c.proxy.endpoints)
	c.proxy.set(condition{}, gateways[1:]...)
}

func (c *caller) lock(name string) *acquire {
	c.t.Helper()
	return c.holder.start(command{Name: c.prefix + name, Signal: true}).granted(c.t)
}

// lockWithin requires an acquire of a free lock to complete in a time that the fault would exceed.
func (c *caller) lockWithin(limit time.Duration, name string) *acquire {
	c.t.Helper()
	start := time.Now()
	a := c.lock(name)
	if took := time.Since(start); took >= limit {
		c.t.Errorf("acquiring %s took %v, want less than %v", name, took, limit)
	}
	return a
}

// outlast returns once the first lock has been renewed since the call, or lost.
func (c *caller) outlast() { isClosed(c.held.done, linkTTL) }

// finish requires that the client still works and has its first lock, and stops it.
func (c *caller) finish() {
	c.t.Helper()
	c.lock("last").unlock(c.t)
	c.held.unlock(c.t)
	c.holder.stop()
}

// hangingAddress is a case in which a host name has two addresses, and the one in use stops responding.
type hangingAddress struct {
	dnsDelay      time.Duration
	otherEndpoint bool // the client has a second endpoint, which also hangs
	outage        bool // DNS fails from then on
	moves         bool // DNS has only the address that works
	connects      bool // the address still completes handshakes, which needs a plaintext WebSocket
	service       bool // a second endpoint always leads to the gateway that hangs
}

func (h hangingAddress) run(c *caller) {
	dns := startNameServer(c.t, h.dnsDelay)
	first, second := dns.ip.Next(), dns.ip.Next().Next()
	c.language, c.proxy = dns.serve(c.t, c.language), newProxy(c.t, c.gateways[:2])
	port := netip.MustParseAddrPort(c.proxy.listen(c.t, first.String()+":0")).Port()
	c.proxy.listen(c.t, netip.AddrPortFrom(second, port).String())
	endpoints := []string{fmt.Sprint(hostName, ":", port)}
	if h.otherEndpoint {
		other := startProxy(c.t, c.gateways[2:])
		other.set(condition{frozen: true}, c.gateways[2])
		endpoints = append(endpoints, other.endpoints...)
	}
	if h.service {
		endpoints = append(endpoints, c.proxy.accept(c.t, "127.0.0.1:0", func() string { return c.gateways[0] }))
	}
	dns.publish(first, second)
	if h.moves {
		dns.publish(first)
	}
	c.proxy.set(condition{down: true}, c.gateways[1])
	c.start(linkTTL, endpoints)
	if h.moves {
		dns.publish(second)
	} else if h.outage {
		dns.publish()
	}
	c.proxy.set(condition{}, c.gateways[1])
	c.proxy.set(condition{frozen: !h.connects, mute: h.connects}, c.gateways[0])
	c.outlast()
	c.finish()
}

// TestHeadlessName gives clients the endpoints of the chart. A gateway that completes handshakes would win every race
// between the addresses of a name, so hedges must choose the address. Go has TestHedgesLeaveAnAddressThatConnects.
func TestHeadlessName(t *testing.T) {
	netns.SkipUnlessRoot(t)
	install(t)
	w := startNodes(cluster.New(t), 3)
	var starting sync.Mutex
	runEach(t, httpLanguages(), func(t *testing.T, l language) {
		for _, service := range []bool{false, true} {
			hangingAddress{connects: true, service: service}.run(&caller{
				subject: &subject{language: l, w: w, log: w.log}, t: t, starting: &starting,
				prefix: fmt.Sprint(l.name, "/", service, "/"), gateways: l.addresses(w.Servers...),
			})
		}
	})
}

// slowLink delays the link to the gateway in use. The client must keep old and new grants, and leave that gateway.
func (c *caller) slowLink(delay time.Duration) {
	c.startAt(linkTTL, c.gateways[:2]...)
	c.proxy.set(condition{delay: delay}, c.gateways[0])
	late := c.lock("late")
	c.outlast()
	c.lockWithin(delay, "prompt").unlock(c.t)
	late.unlock(c.t)
	c.finish()
}

// slowConnect stands for a slow proxy or TLS handshake.
func (c *caller) slowConnect() {
	c.proxy = startProxy(c.t, c.gateways[:1])
	c.proxy.set(condition{connectDelay: linkTTL / 2}, c.gateways[0])
	c.start(linkTTL, c.proxy.endpoints)
	c.outlast()
	c.finish()
}

// noGateway requires that a warning precedes the loss, and that a release, a try and a close return.
func (c *caller) noGateway() {
	c.startAt(linkTTL, c.gateways[:2]...)
	released := c.lock("released")
	c.proxy.set(condition{frozen: true}, c.gateways...)
	released.startRelease()
	try := c.holder.start(command{Name: c.prefix + "tried", Try: true})
	c.held.requireLost(c.t)
	if !c.held.suspected {
		c.t.Error("no warning preceded the loss")
	}
	released.await(c.t, released.done, "the release")
	try.await(c.t, try.done, "the try")
	c.holder.stop()
}

// frozenGateway requires that calls leave the gateway in use, and that the requests which it reads later do no harm.
func (c *caller) frozenGateway() {
	c.startAt(linkTTL, c.gateways...)
	blocker := c.lock("queue")
	waiter := c.enqueue(c.t, c.holder, c.prefix+"queue", 1)
	c.proxy.set(condition{frozen: true}, c.gateways[0])
	c.lockWithin(linkTTL*9/10, "free").unlock(c.t)
	blocker.unlock(c.t)
	waiter.granted(c.t)
	c.proxy.set(condition{}, c.gateways[0])
	c.outlast()
	c.await(c.t, c.prefix+"free", 0, 0)
	waiter.unlock(c.t)
	c.finish()
}

// foreignGateway requires that a gateway of another cluster does not turn a restart into a loss.
func (c *caller) foreignGateway() {
	c.startAt(linkTTL, c.gateways[0], c.foreign)
	c.proxy.set(condition{down: true}, c.gateways[0])
	during := c.holder.start(command{Name: c.prefix + "during"})
	time.Sleep(linkTTL / 5)
	c.proxy.set(condition{}, c.gateways[0])
	during.granted(c.t)
	c.await(c.t, c.prefix+"during", 1, 0)
	c.outlast()
	during.unlock(c.t)
	c.finish()
}

// configuredCluster requires that a client passes over a gateway of another cluster, even if that responds first.
func (c *caller) configuredCluster() {
	endpoints := startProxy(c.t, []string{c.foreign, c.gateways[0]}).endpoints
	c.start(linkTTL, endpoints, "MORTISE_CLUSTER_ID="+c.w.Status().Map.ClusterId)
	c.await(c.t, c.prefix+"held", 1, 0)
	c.finish()
}

// cancel ends acquires at random moments, by a timeout or the caller. That must leave no hold or wait.
func (c *caller) cancel() {
	c.start(longTTL, c.gateways)
	rng := rand.New(rand.NewPCG(1, 1))
	for i := range 60 {
		name := c.prefix + []string{"held", "free"}[i%2]
		a := c.holder.start(command{Name: name, TimeoutMS: 1 + rng.Int64N(40), Signal: true})
		time.Sleep(time.Duration(rng.IntN(20_000)) * time.Microsecond)
		a.startRelease()
		a.await(c.t, a.done, "the cancel")
	}
	c.await(c.t, c.prefix+"held", 1, 0)
	c.await(c.t, c.prefix+"free", 0, 0)
	c.finish()
}

// maxHoldAndClose requires that a maximum hold frees its lock, and that a close ends the remaining holds and waits.
func (c *caller) maxHoldAndClose() {
	c.start(longTTL, c.gateways)
	c.holder.start(command{Name: c.prefix + "limited", MaxHoldMS: 500, Signal: true}).granted(c.t).requireLost(c.t)
	c.await(c.t, c.prefix+"limited", 0, 0)
	c.enqueue(c.t, c.holder, c.prefix+"held", 1)
	c.holder.stop()
	c.await(c.t, c.prefix+"held", 0, 0)
}
