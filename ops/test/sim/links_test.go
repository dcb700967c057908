//go:build system

package sim

import (
	"fmt"
	"slices"
	"testing"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/shard"
)

// linkFault impairs the link between two hosts until heal is called.
type linkFault struct {
	name   string
	inject func(w *World, a, b int) (heal func())
}

var linkFaults = []linkFault{
	{"cut", (*World).CutLink},
	{"cut forward", (*World).CutOneWay},
	{"cut backward", func(w *World, a, b int) func() { return w.CutOneWay(b, a) }},
	{"slow", func(w *World, a, b int) func() { return w.Slow(a, b, 8*second) }},
	{"large packets", (*World).DropLarge},
}

// leaderPerNode starts a cluster in which node i leads shard i.
func leaderPerNode(t *testing.T, c Config) *World {
	t.Helper()
	c.Shards, c.Replicas = c.Nodes, c.Nodes
	w := scenario(t, c)
	w.Run(second)
	for i, id := range w.lockShards() {
		if !w.Transfer(id, i+1) {
			t.Fatalf("shard %d did not move to node %d", id, i+1)
		}
	}
	return w
}

// clientOf adds a client that knows only the given gateways.
func (w *World) clientOf(gws ...*gateway) *Client {
	c := w.AddClient()
	c.gws = gws
	return c
}

func (w *World) nodesOf(id shard.ID) (nodes []int) {
	for _, r := range placement.ShardByID(w.maps.newest, uint32(id)).Replicas {
		nodes = append(nodes, int(r.Node))
	}
	return nodes
}

// expectLinksMasked gives every gateway a client of the SDK and a script that know no other endpoint. Each has a hold
// in every shard. It then injects the fault, and requires that no client notices it.
func expectLinksMasked(t *testing.T, w *World, inject func() (heal func())) {
	t.Helper()
	const ttl = 10 * second
	var sessions []*Session
	var unary []*curlSession
	for _, g := range w.gws {
		sessions, unary = append(sessions, w.clientOf(g).Open(ttl)), append(unary, w.clientOf(g).openCurl(ttl))
	}
	w.Run(second)
	held := map[string]func() bool{}
	lockInAllShards := func() {
		for _, id := range w.lockShards() {
			for i, s := range sessions {
				g := s.Acquire(exclusive(w.NameIn(id, len(held)), Wait))
				held[g.Req.Name+" of "+s.Name] = g.Protected
				h := unary[i].acquire(exclusive(w.NameIn(id, len(held)), 5*second), true)
				h.onGranted = func(*curlHold) {}
				held[h.req.Name+" of "+h.u.Name] = func() bool { return h.actsAsHolder }
			}
		}
	}
	expectHeld := func(when string, after Time) {
		t.Helper()
		w.Run(after)
		for name, ok := range held {
			if !ok() {
				t.Fatalf("%s: %s is not held; %v", when, name, w.problems)
			}
		}
	}
	lockInAllShards()
	expectHeld("before the fault", second+w.upTo(ttl/3))
	heal := inject()
	lockInAllShards()
	expectHeld("early in the fault", 3*second)
	expectHeld("late in the fault", 2*ttl)
	for i, id := range w.lockShards() {
		if w.Leader(id) != i+1 {
			t.Errorf("the leader of shard %d moved to node %d", id, w.Leader(id))
		}
	}
	heal()
	expectHeld("after the fault", 2*ttl)
	for _, s := range sessions {
		if s.dials > core.Gateways(1) {
			t.Errorf("%s dialed %d times", s.Name, s.dials)
		}
	}
	for _, g := range w.gws {
		for _, nc := range g.nodes {
			if nc.c.b != nc.n.p {
				t.Errorf("%s still reaches %s through %s", g.p, nc.n.p, nc.c.b)
			}
		}
	}
	end(t, w)
}

// TestOneFailedLink impairs each link between two nodes with embedded gateways, and each link of a standalone gateway.
func TestOneFailedLink(t *testing.T) {
	seed := uint64(0)
	run := func(nodes int, embedded bool, link string, hosts func(w *World) (a, b int)) {
		faults := linkFaults
		if nodes > 3 {
			faults = faults[seed%uint64(len(faults)):][:1]
		}
		for _, f := range faults {
			seed++
			t.Run(fmt.Sprintf("%d nodes/%s/%s", nodes, link, f.name), func(t *testing.T) {
				c := Config{Seed: seed, Nodes: nodes, Embedded: embedded}
				if !embedded {
					c.Gateways = 1
				}
				w := leaderPerNode(t, c)
				a, b := hosts(w)
				expectLinksMasked(t, w, func() func() { return f.inject(w, a, b) })
			})
		}
	}
	for _, nodes := range []int{3, 5} {
		for i := 1; i <= nodes; i++ {
			run(nodes, false, fmt.Sprint("gateway-n", i), func(w *World) (int, int) { return w.Gateway(1), w.Node(i) })
			for j := i + 1; j <= nodes; j++ {
				run(nodes, true, fmt.Sprintf("n%d-n%d", i, j),
					func(w *World) (int, int) { return w.Node(i), w.Node(j) })
			}
		}
	}
}

// TestManyFailedLinks fails each link among the nodes with a probability of one half. Some clients know all gateways
// and others only one. A client must keep its hold if one of its endpoints still reaches a quorum.
func TestManyFailedLinks(t *testing.T) {
	faults := append(slices.Clone(linkFaults), linkFault{"late", func(w *World, a, b int) func() {
		return w.Slow(a, b, 400*ms+w.upTo(3*second))
	}})
	for _, c := range []Config{
		{Nodes: 3, Replicas: 3}, {Nodes: 4, Replicas: 3}, {Nodes: 5, Replicas: 3}, {Nodes: 5, Replicas: 5},
	} {
		for seed := range uint64(64) {
			t.Run(fmt.Sprintf("%d nodes/%d voters/%d", c.Nodes, c.Replicas, seed), func(t *testing.T) {
				c.Seed, c.Shards, c.Embedded = seed, c.Nodes, true
				w := scenario(t, c)
				w.Run(second)
				var held []*Grant
				for i, g := range w.gws {
					for _, id := range w.lockShards() {
						for k, c := range []*Client{w.clientOf(g), w.AddClient()} {
							held = append(held, w.Lock(c.Open(10*second), exclusive(w.NameIn(id, 2*i+k), 0), 5*second))
						}
					}
				}
				w.Run(w.upTo(4 * second))
				for i := 1; i <= c.Nodes; i++ {
					for j := 1; j < i; j++ {
						if w.rng.IntN(2) == 0 {
							faults[w.rng.IntN(len(faults))].inject(w, w.Node(i), w.Node(j))
						}
					}
				}
				w.Run(15 * second)
				a, terms := w.availability, map[shard.ID]uint64{}
				for _, id := range w.allShards() {
					hasQuorum := func(n *node) bool { return a.reachesQuorum(a.log[len(a.log)-1], n.p, id) }
					if slices.ContainsFunc(w.nodes, hasQuorum) {
						terms[id] = w.term(id)
					}
				}
				w.Run(10 * second)
				for id, term := range terms {
					if w.term(id) != term {
						t.Errorf("the leader of shard %d still changes", id)
					}
				}
				expectProtected(t, w, slices.DeleteFunc(held, func(h *Grant) bool {
					return !slices.ContainsFunc(h.s.c.gws, func(g *gateway) bool {
						return a.reachesQuorum(a.log[len(a.log)-1], g.p, w.shardOf(h.Req.Name))
					})
				}))
			})
		}
	}
}

func TestNoGatewayReachesEveryLeader(t *testing.T) {
	w := leaderPerNode(t, Config{Seed: 1, Nodes: 3})
	expectLinksMasked(t, w, func() func() {
		cut := func(i int) func() { return w.CutLink(w.Gateway(i), w.Node(i)) }
		a, b, c := cut(1), cut(2), cut(3)
		return func() { a(); b(); c() }
	})
}

// TestLeaderBehindSmallPackets drops the large packets between a leader and both followers, and then cuts it off from
// the only gateway. Its small entries still commit, but a relayed stream would stop at its first large frame.
func TestLeaderBehindSmallPackets(t *testing.T) {
	w := leaderPerNode(t, Config{Seed: 1, Nodes: 3, Gateways: 1})
	s := w.AddClient().Open(10 * second)
	held := w.Lock(s, exclusive(w.NameIn(1, 0), 0), 5*second)
	heals := []func(){w.DropLarge(w.Node(1), w.Node(2)), w.DropLarge(w.Node(1), w.Node(3))}
	w.Run(10 * second)
	heals = append(heals, w.CutLink(w.Gateway(1), w.Node(1)))
	for i := range 50 { // their requests are resent in one frame
		s.Acquire(exclusive(w.NameIn(1, 1+i), 0))
	}
	w.Run(20 * second)
	if !held.Protected() {
		t.Fatalf("the hold was lost; node %d leads", w.Leader(1))
	}
	for _, heal := range heals {
		heal()
	}
	end(t, w)
}

// TestRelayFails cuts a gateway off from one node, and then from the node through which it relays.
func TestRelayFails(t *testing.T) {
	w := leaderPerNode(t, Config{Seed: 1, Nodes: 5, Gateways: 1})
	expectLinksMasked(t, w, func() func() {
		first, next := w.CutLink(w.Gateway(1), w.Node(1)), func() {}
		w.after(6*second, func() { next = w.CutLink(w.Gateway(1), w.gws[0].nodes[1].c.b.id) })
		return func() { first(); next() }
	})
}

// TestPausedNodeIsNotRelayed checks that a node that is slow on all paths keeps its streams.
func TestPausedNodeIsNotRelayed(t *testing.T) {
	w := scenario(t, Config{Seed: 1})
	w.Run(second)
	stream := w.gws[0].nodes[1].c
	for range 50 {
		w.Pause(1)
		w.Run(w.upTo(4 * second))
		w.Resume(1)
		w.Run(w.upTo(second))
	}
	if w.gws[0].nodes[1].c != stream {
		t.Error("the gateway replaced its stream")
	}
}

// TestMigrationOverFailedLink cuts the source's leader off from the destination's leader and the placement driver, or
// slows that link. The delays surround the one at which a relay takes over.
func TestMigrationOverFailedLink(t *testing.T) {
	faults := slices.Clone(linkFaults)
	for _, d := range []Time{250 * ms, 499 * ms, 500 * ms, 750 * ms, second} {
		faults = append(faults, linkFault{d.String(), func(w *World, a, b int) func() { return w.Slow(a, b, d) }})
	}
	for _, f := range faults {
		t.Run(f.name, func(t *testing.T) {
			w := scenario(t, Config{Seed: 1, Shards: 2, Driver: true})
			w.Run(second)
			if !w.Transfer(0, 2) || !w.Transfer(1, 1) || !w.Transfer(2, 2) {
				t.Fatal("a transfer failed")
			}
			g := w.Lock(w.AddClient().Open(10*second), exclusive(w.NameIn(1, 0), 0), 5*second)
			heal := f.inject(w, w.Node(1), w.Node(2))
			w.merge(1, 2)
			if !w.Until(20*second, func() bool { return w.shardOf(g.Req.Name) == 2 }) {
				t.Fatalf("the migration did not complete; %v", w.problems)
			}
			w.Run(20 * second)
			if !g.Protected() {
				t.Error("the hold was lost")
			}
			heal()
			end(t, w)
		})
	}
}

// TestPlacementIgnoresFailedLink cuts the placement driver off from one live node for longer than ReplaceAfter.
func TestPlacementIgnoresFailedLink(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Nodes: 5, Replicas: 3, Shards: 15, Driver: true, ReplaceAfter: 20 * second})
	w.Run(120 * second)
	state := func() string {
		var leaders []int
		for _, id := range w.allShards() {
			leaders = append(leaders, w.Leader(id))
		}
		return fmt.Sprintf("map generation %d, leaders %v", w.maps.newest.Generation, leaders)
	}
	before, driver, shards := state(), w.Leader(0), w.lockShards()
	// The node is a follower of a shard that the driver's node leads, so that no report vouches for it.
	led := shards[slices.IndexFunc(shards, func(id shard.ID) bool { return w.Leader(id) == driver })]
	followers := slices.DeleteFunc(w.nodesOf(led), func(n int) bool { return n == driver })
	heal := w.CutLink(w.Node(driver), w.Node(followers[0]))
	if w.Until(120*second, func() bool { return state() != before }) {
		t.Errorf("%s changed to %s", before, state())
	}
	heal()
	end(t, w)
}

// TestFailoverToGatewayWithQuorum separates two regions, except that one gateway reaches both. No relay helps the
// others, although each of them gets acks from its own region.
func TestFailoverToGatewayWithQuorum(t *testing.T) {
	for _, work := range []string{"hold", "acquire", "release", "close"} {
		for seed := range uint64(3) {
			t.Run(fmt.Sprint(work, "/", seed), func(t *testing.T) {
				w := scenario(t, Config{Seed: seed, Regions: 2, Gateways: 5, Driver: true})
				w.pin(t, "us/", 1)
				w.awaitRehomed(t, 20*second)
				s := w.clientOf(w.gws...).Open(10 * second)
				w.Run(second)
				first := slices.IndexFunc(w.gws, func(g *gateway) bool { return g.p == s.gateway() })
				bridge := w.gws[(first+len(w.gws)-1)%len(w.gws)] // the last one that the client tries
				near := s.gateway().region
				local := w.Lock(s, exclusive(regionNames[near]+"/x", 0), 5*second)
				request := exclusive(regionNames[1-near]+"/x", Wait)
				var remote *Grant
				if work != "acquire" {
					remote = w.Lock(s, request, 5*second)
				}
				w.Run(w.upTo(10 * second))
				for _, n := range w.nodes {
					for _, o := range w.nodes {
						if n.p.region == near && o.p.region != near {
							w.CutLink(n.p.id, o.p.id)
						}
					}
					for _, g := range w.gws {
						if g != bridge && n.p.region != near {
							w.CutLink(g.p.id, n.p.id)
						}
					}
				}
				want := Held
				switch work {
				case "acquire":
					remote = s.Acquire(request)
				case "release":
					remote.Release()
					want = Done
				case "close":
					s.Close()
					if !w.Until(callTimeout(defaultTTL), func() bool { return s.closed }) {
						t.Error("the session was not closed")
					}
					return
				}
				w.Run(callTimeout(defaultTTL))
				if remote.State != want {
					t.Errorf("the remote lock is in state %d, want %d", remote.State, want)
				}
				w.Run(30 * second)
				if !local.Protected() || remote.State != want || remote.Lost != 0 {
					t.Errorf("local hold kept: %v; remote loss: %v; %v", local.Protected(), remote.Lost, w.problems)
				}
			})
		}
	}
}

// TestLeaderlessShardCausesFewReconnects counts the dials of sessions that wait for a shard without a leader.
func TestLeaderlessShardCausesFewReconnects(t *testing.T) {
	w := scenario(t, Config{Seed: 1, Nodes: 7, Replicas: 3, Shards: 7, Gateways: 3})
	const victim = 1
	shards := w.lockShards()
	healthy := shards[slices.IndexFunc(shards, func(id shard.ID) bool {
		return !slices.ContainsFunc(w.nodesOf(id), func(n int) bool { return slices.Contains(w.nodesOf(victim), n) })
	})]
	holder, waiter, only := w.AddClient().Open(10*second), w.AddClient().Open(10*second), w.AddClient().Open(10*second)
	var kept []*Grant
	for i, s := range []*Session{holder, waiter} {
		kept = append(kept, w.Lock(s, exclusive(w.NameIn(healthy, i), 0), 5*second))
	}
	w.Lock(holder, exclusive(w.NameIn(victim, 0), 0), 5*second)
	w.Lock(only, exclusive(w.NameIn(victim, 1), 0), 5*second)
	expectReconnects := func(when string, s *Session, limit int) {
		t.Helper()
		if got := s.dials - 1; got > limit {
			t.Errorf("%s: %s reconnected %d times, want at most %d", when, s.Name, got, limit)
		}
	}
	for range 2 {
		w.nodes[w.Leader(victim)-1].crash(true)
		if w.Until(5*second, func() bool { return w.Leader(victim) != 0 }) {
			w.Run(20 * second)
			expectReconnects("after an election", holder, 4)
		}
	}
	pending := waiter.Acquire(exclusive(w.NameIn(victim, 2), Wait))
	w.Run(300 * second)
	// A session that still needs the shard backs off to two connections a minute to each of the other two gateways.
	expectReconnects("without a quorum", holder, 30)
	expectReconnects("without a quorum", waiter, 30)
	expectReconnects("without a quorum", only, 30)
	for _, g := range kept {
		if !g.Protected() {
			t.Errorf("%s of the healthy shard was lost", g.Req.Name)
		}
	}
	for _, n := range w.nodes {
		if !n.p.up {
			n.restart()
		}
	}
	if !w.Until(10*second, pending.Protected) {
		t.Error("the acquire did not complete after the quorum returned")
	}
	end(t, w)
}

// TestFailoverFromSlowQuorum cuts a gateway off from a leader, and slows its link to the only possible relay. Other
// sessions keep responses arriving over that link.
func TestFailoverFromSlowQuorum(t *testing.T) {
	for _, d := range []Time{600 * ms, 1200 * ms, 1900 * ms, 2200 * ms, 3 * second, 4 * second} {
		t.Run(d.String(), func(t *testing.T) {
			w := leaderPerNode(t, Config{Seed: 1, Nodes: 3, Embedded: true})
			for i := range 30 {
				w.Lock(w.clientOf(w.gws[2]).Open(10*second), exclusive(w.NameIn(1, i), 0), 5*second)
				w.Run(100 * ms)
			}
			w.CutLink(w.Node(2), w.Node(3))
			w.Slow(w.Node(1), w.Node(3), d)
			w.Run(10 * second)
			for i := range 6 {
				s := w.AddClient().Open(30 * second)
				w.Lock(s, exclusive(w.NameIn(1, 30+i), 0), 15*second) // so that its renewals are acknowledged
				if g := w.Lock(s, exclusive(w.NameIn(2, i), 0), 15*second); g.State != Held {
					t.Errorf("the acquire of %s is in state %d", s.Name, g.State)
				}
			}
		})
	}
}

// TestClientLinkFails impairs the link between a client and its gateway, which still sends it some frames: responses
// that were in flight, and the ends of polls.
func TestClientLinkFails(t *testing.T) {
	for _, f := range linkFaults {
		for _, busy := range []bool{true, false} {
			t.Run(fmt.Sprint(f.name, "/busy=", busy), func(t *testing.T) {
				for seed := range uint64(8) {
					w := scenario(t, Config{Seed: seed})
					s := w.AddClient().Open(10 * second)
					g := w.Lock(s, exclusive("x", 0), 5*second)
					w.Run(4*second + w.upTo(10*second))
					sent := false
					w.onFrame = func(frame any) {
						q, _ := frame.(*lockv1.StreamRequest)
						sent = sent || len(q.GetCalls()) > 0 && q.Calls[0].GetKeepAlive() != nil
					}
					if busy {
						for i := range Time(30) {
							s.Acquire(exclusive("x", (i+1)*500*ms))
						}
						if seed%2 == 0 { // the fault begins between a renewal and its ack
							mustReach(t, w, 5*second, func() bool { return sent })
							s.Acquire(exclusive("x", 0))
						}
						w.Run(10 * ms)
					}
					f.inject(w, s.c.Host(), s.gateway().id)
					w.Run(20 * second)
					if !g.Protected() {
						t.Errorf("seed %d: the hold was lost", seed)
					}
				}
			})
		}
	}
}

// TestFastClientLeavesIsolatedGateway uses only the fast tier, so the gateway itself acknowledges its renewals.
func TestFastClientLeavesIsolatedGateway(t *testing.T) {
	w := scenario(t, Config{Seed: 1})
	s := w.AddClient().Open(10 * second)
	w.Run(second)
	isolated := s.gateway()
	for _, n := range w.nodes {
		w.CutLink(isolated.id, n.p.id)
	}
	for range 8 {
		op := fast.Op{Verb: fast.Describe, Name: "x"}
		s.do(func(now core.Time) { s.core.Fast(now, func(bool) {}, op, &s.out) })
		w.Run(second)
	}
	if s.gateway() == isolated {
		t.Error("the session stayed at the isolated gateway")
	}
}
