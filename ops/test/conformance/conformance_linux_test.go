//go:build system

package conformance

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/checker"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/ops/test/netns"
	"github.com/mortise-lock/mortise/ops/test/wan"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// world is a cluster on an emulated network. The test process reaches all nodes directly, so a client is in the region
// whose gateways it uses.
type world struct {
	*cluster.Cluster
	net     *wan.Network
	healthy wan.Link          // the state of a link that is not cut
	eu, us  []*cluster.Server // set by startRegions
	gateway *cluster.Server   // standalone, to be killed
	locks   lockv1.LockServiceClient
	log     *history.Log // of the correct SDKs
	env     []string     // the clients' TLS settings
}

var healthyLink = wan.Link{Delay: 5 * time.Millisecond}

// newWorld returns a world without nodes, whose network has the given numbers of hosts per namespace.
func newWorld(c *cluster.Cluster, hosts ...int) *world {
	t := c.T
	net, err := wan.New(hosts...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		var lag time.Duration
		for _, from := range net.Regions {
			for _, to := range net.Regions {
				lag = max(lag, net.Stats(from, to).MaxLag)
			}
		}
		// A machine that is short of CPU delays all links, which a test cannot tell from a fault of the service.
		t.Logf("the emulated network delivered packets up to %v late", lag.Round(time.Millisecond))
		net.Close()
	})
	return &world{Cluster: c, net: net, log: &history.Log{}}
}

func (w *world) start(specs []cluster.NodeSpec, initFlags ...string) {
	w.AddNodes(specs...)
	for _, n := range specs {
		if w.CA != nil && n.IP != "" {
			w.IssueNode(n.Name, n.IP, hostName)
		}
	}
	w.Launch(w.Servers...)
	w.Init(initFlags...)
	w.WaitReady(w.Servers...)
	w.locks, w.env = lockv1.NewLockServiceClient(w.Dial(w.GRPC)), w.ClientEnv("client")
}

// startRegions starts three nodes in each of the regions "eu" and "us". All names start in "eu".
func startRegions(c *cluster.Cluster, shardsPerRegion int) *world {
	w := newWorld(c, 3, 3)
	w.healthy = healthyLink
	w.setLink(w.healthy)
	var specs []cluster.NodeSpec
	for i, region := range []string{"eu", "us"} {
		for k, ip := range w.net.Regions[i].Addrs {
			specs = append(specs, cluster.NodeSpec{
				Name: fmt.Sprint(region, k+1), Region: region, IP: ip, Namespace: w.net.Regions[i].Namespace,
			})
		}
	}
	w.start(specs, "--shards", fmt.Sprint(shardsPerRegion))
	w.eu, w.us = w.Servers[:3], w.Servers[3:]
	return w
}

func (w *world) setLink(l wan.Link) {
	w.net.Set(w.net.Regions[0], w.net.Regions[1], l)
	w.net.Set(w.net.Regions[1], w.net.Regions[0], l)
}

// pin migrates the names with a prefix to "us".
func (w *world) pin(prefix string) {
	out, errs, status := cluster.CLI(w.T, w.ClientEnv(cluster.Admin), "pin", "set", prefix, "us", "--yes", "--wait=1m")
	if status != 0 {
		w.T.Fatalf("pin set %s: exit status %d: %s%s", prefix, status, out, errs)
	}
}

// describe reads a lock, and records the call in a history. It returns nil if the call fails.
func (w *world) describe(log *history.Log, name string) *lockv1.DescribeResponse {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	e := history.Event{
		At: now(), Kind: history.Invoke, Op: history.Describe, Call: lastID.Add(1), Client: -1, Node: -1, Name: name,
	}
	log.Record(e)
	d, err := w.locks.Describe(ctx, &lockv1.DescribeRequest{Name: name})
	e.At, e.Kind = now(), history.Return
	if err == nil {
		e.Outcome, e.Waiters, e.Limit = history.OK, int(d.Waiters), d.Limit
	}
	for _, h := range d.GetHolders() {
		e.Holders = append(e.Holders, history.Holder{
			Session: h.Client, Client: h.Client, Token: h.Token, Mode: history.Mode(h.Mode), Permits: h.Permits,
		})
	}
	log.Record(e)
	return d
}

// mustDescribe is like describe, but repeats a call that fails.
func (w *world) mustDescribe(t *testing.T, name string) (d *lockv1.DescribeResponse) {
	t.Helper()
	cluster.Eventually(t, stepTimeout, "a read of "+name, func() error {
		d = w.describe(w.log, name)
		if d == nil {
			return errors.New("the call failed")
		}
		return nil
	})
	return d
}

// subject is an SDK under test, with two processes. The faults affect the holder, in "eu". The rival, in "us",
// competes for its locks.
type subject struct {
	language
	w             *world
	log           *history.Log
	proxy         *proxy // of the holder
	holder, rival *process
	onlyFault     string // set for a mutant
}

func (w *world) startSubject(l language, log *history.Log, onlyFault string) *subject {
	s := &subject{language: l, w: w, log: log, onlyFault: onlyFault}
	s.proxy = startProxy(w.T, s.addresses(w.gateway, w.eu[0], w.eu[1]))
	if onlyFault == "" { // the holder must use the standalone gateway until that is killed
		s.proxy.set(condition{down: true}, s.addresses(w.eu...)...)
	}
	s.holder = startProcess(w.T, l, l.name+"-holder", ttl, log, s.proxy.endpoints, w.env...)
	s.rival = startProcess(w.T, l, l.name+"-rival", ttl, log, s.addresses(w.us...), w.env...)
	s.rival.await(w.T, s.rival.started, "the start")
	return s
}

func (l language) addresses(servers ...*cluster.Server) (out []string) {
	if l.grpc {
		return cluster.Endpoints(servers)
	}
	for _, server := range servers {
		out = append(out, server.HTTP)
	}
	return out
}

// contend makes the holder compete with the other SDKs for locks of every mode, until stop is closed.
func (s *subject) contend(rng *rand.Rand, stop <-chan struct{}) {
	commands := []command{
		{Name: "mixed/mutex"}, {Name: "moving/mutex"}, {Name: "mixed/rw"}, {Name: "mixed/rw", Mode: "shared"},
		{Name: "moving/pool", Mode: "counted", Limit: 2},
	}
	for !isClosed(stop, time.Duration(rng.IntN(60*len(languages)))*time.Millisecond) {
		c := commands[rng.IntN(len(commands))]
		c.TimeoutMS = 1 + rng.Int64N(300)
		a := s.holder.start(c)
		s.w.describe(s.log, c.Name)
		if isClosed(a.returned, stepTimeout) && !isClosed(a.done, time.Duration(rng.IntN(150))*time.Millisecond) {
			a.startRelease()
		}
		if !isClosed(a.done, stepTimeout) {
			s.w.T.Errorf("%s: the acquire or release of %s did not return", s.holder.Name, c.Name)
			return
		}
	}
}

// overlaps returns the overlapping holders that the checker finds in the subject's history.
func (s *subject) overlaps() []checker.Violation {
	found := checker.Check(s.log.Events(), checker.Options{})
	return slices.DeleteFunc(found, func(v checker.Violation) bool { return v.Check != "belief" })
}

// inject runs the scenario of a fault for all its subjects concurrently.
func (w *world) inject(f fault, subjects []*subject) {
	arrived, applied := make([]sync.WaitGroup, len(f.steps)), make([]sync.WaitGroup, len(f.steps))
	var running sync.WaitGroup
	defer running.Wait()
	for i := range applied {
		applied[i].Add(1)
	}
	for _, s := range subjects {
		if s.onlyFault != "" && s.onlyFault != f.name {
			continue
		}
		for i := range arrived {
			arrived[i].Add(1)
		}
		running.Go(func() {
			step := 0
			w.T.Run(f.name+"/"+s.name, func(t *testing.T) {
				f.scenario(t, s, func() {
					arrived[step].Done()
					applied[step].Wait()
					step++
				})
			})
			for ; step < len(arrived); step++ { // a scenario that failed must not block the others
				arrived[step].Done()
			}
		})
	}
	done := 0
	defer func() { // nor must a step that failed
		for ; done < len(applied); done++ {
			applied[done].Done()
		}
	}()
	for ; done < len(f.steps); done++ {
		arrived[done].Wait()
		f.steps[done](w)
		applied[done].Done()
	}
}

// TestConformance drives all SDKs through the same faults. The scenarios assert liveness, and leave safety to the
// checker, which must accept the joint history of the SDKs and reject that of each mutant.
//
// It is not parallel to the other tests, because their load could exhaust its short leases.
func TestConformance(t *testing.T) {
	netns.SkipUnlessRoot(t)
	install(t)
	w := startRegions(cluster.NewSecure(t), 2)
	w.pin("us/")
	w.gateway = w.StartGateway("gateway", cluster.FreeAddr(t))
	var correct, broken []*subject
	for _, l := range languages {
		correct = append(correct, w.startSubject(l, w.log, ""))
	}
	for _, m := range mutants {
		broken = append(broken, w.startSubject(m.install(t), &history.Log{}, m.fault))
	}
	all := slices.Concat(correct, broken)

	var load sync.WaitGroup
	ctx, stopLoad := context.WithCancel(t.Context())
	t.Cleanup(load.Wait)
	for i, s := range correct {
		s.holder.lock(t, "started/"+s.name).unlock(t)
		for k := range 2 {
			load.Go(func() { s.contend(rand.New(rand.NewPCG(uint64(i), uint64(k))), ctx.Done()) })
		}
	}
	for _, f := range faults {
		w.inject(f, all)
		// A fault can miss a mutant: a renewal may end a stale grant before the driver has acted on it.
		for range 2 {
			missed := slices.DeleteFunc(slices.Clone(broken), func(s *subject) bool {
				return s.onlyFault != f.name || len(s.overlaps()) > 0
			})
			if len(missed) > 0 {
				w.inject(f, missed)
			}
		}
	}
	stopLoad()
	load.Wait()
	for _, s := range all {
		s.holder.stop()
		s.rival.stop()
	}
	w.WaitHolds(t, 0)

	var stats checker.Stats
	events := w.log.Events()
	for _, v := range checker.Check(events, checker.Options{Stats: &stats}) {
		t.Error(v)
	}
	t.Logf("figure: %d clients, %d faults: %d events, %d grants, %d describes", len(correct), len(faults), len(events),
		stats.Grants, stats.Describes)
	for _, s := range correct {
		if !slices.ContainsFunc(events, func(e history.Event) bool {
			return e.Kind == history.BeliefBegins && e.Client == s.holder.index && e.Mode == history.Counted
		}) {
			t.Errorf("%s was never granted a contended lock", s.name)
		}
	}
	for _, s := range broken {
		if found := s.overlaps(); len(found) == 0 {
			t.Errorf("the checker found no overlapping holders for the mutant %s", s.name)
		} else {
			t.Logf("rejected the mutant %s: %v", s.name, found[0])
		}
	}
}
