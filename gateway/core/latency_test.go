package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

// setRegions assigns a region to the gateway and to each shard, in order.
func (w *sim) setRegions(gateway string, shards ...string) {
	w.region = gateway
	w.core = w.newCore()
	for i, r := range shards {
		w.m.Shards[i+1].Region = r
	}
}

// TestReadinessIgnoresRemoteShards checks that readiness depends only on the shards of the gateway's region, if it
// has any.
func TestReadinessIgnoresRemoteShards(t *testing.T) {
	for _, c := range []struct {
		region string
		ready  bool
	}{{"eu", true}, {"us", false}, {"asia", false}} { // asia has no shards
		w := newSim(1, 3, 3)
		w.setRegions(c.region, "eu", "us", "eu")
		w.boot()
		if ok, shards, led := w.core.Ready(); !ok || shards != 3 || led != 3 {
			t.Fatalf("%s: ready %v with %d of %d shards led", c.region, ok, led, shards)
		}
		w.down(w.nodes[1]) // the leader of the us shard
		if ok, shards, led := w.core.Ready(); ok != c.ready || shards != 3 || led != 2 {
			t.Errorf("%s: ready %v with %d of %d shards led", c.region, ok, led, shards)
		}
	}
}

// TestReadinessIgnoresLostNewShard loses the only replica of a split's destination. All gateways would leave their load
// balancer, although every lock is served.
func TestReadinessIgnoresLostNewShard(t *testing.T) {
	w := newSim(1, 3, 3)
	s := w.m.Shards[3]
	s.Replicas, s.BootstrapReplica = s.Replicas[2:], 3
	w.boot()
	w.down(w.nodes[2])
	if ok, _, led := w.core.Ready(); !ok || led != 2 {
		t.Errorf("ready %v with %d shards led, want true with 2", ok, led)
	}
}

// wan adds latency to the FIFO links between the gateway and the nodes.
type wan struct {
	*sim
	latency map[uint64]time.Duration // one-way, by node
	stall   [2]Time                  // interval during which no message is delivered
	due     []arrival
	last    [2]map[uint64]Time // newest arrival, to and from each node
	// received counts the messages that nodes received, by kind.
	received map[string]int
}

type arrival struct {
	at  Time
	run func()
}

// leaderBatchDelay is how long a leader batches renewals before it acknowledges them.
const leaderBatchDelay = 200 * time.Millisecond

func newWan(w *sim, latency map[uint64]time.Duration) *wan {
	l := &wan{sim: w, latency: latency, last: [2]map[uint64]Time{{}, {}}, received: map[string]int{}}
	w.observe = func(op any) {
		q, ok := op.(*nodev1.Request)
		switch {
		case !ok:
			l.received["locate"]++
		case q.GetAcquire() != nil:
			l.received[fmt.Sprint("acquire ", q.GetAcquire().Id.Seq)]++
		default:
			l.received[fmt.Sprintf("%T", q.Op)[len("*nodev1.Request_"):]]++
		}
	}
	return l
}

func (l *wan) transmit(dir int, node uint64, run func()) {
	at := l.now + l.latency[node]
	if at >= l.stall[0] && at < l.stall[1] {
		at = l.stall[1]
	}
	at = max(at, l.last[dir][node])
	l.last[dir][node] = at
	l.after(at, run)
}

func (l *wan) after(at Time, run func()) {
	i := slices.IndexFunc(l.due, func(a arrival) bool { return a.at > at })
	if i < 0 {
		i = len(l.due)
	}
	l.due = slices.Insert(l.due, i, arrival{at, run})
}

// flush schedules the delivery of all messages that the gateway and the nodes have sent.
func (l *wan) flush() {
	for _, n := range l.nodes {
		for _, q := range n.in {
			l.transmit(0, n.id, func() { l.serve(n, q) })
		}
		for _, r := range n.renew {
			l.transmit(0, n.id, func() {
				l.received["renewal"]++
				l.after(l.now+leaderBatchDelay, func() { l.serveRenew(n, r) })
			})
		}
		for _, f := range n.out {
			l.transmit(1, n.id, func() {
				if n.up {
					l.step(Input{Kind: NodeFrame, Node: n.id, Response: f, RTT: 2 * l.latency[n.id]})
				}
			})
		}
		n.in, n.renew, n.out = nil, nil, nil
	}
}

// run advances the simulation until the given time, or until done() returns true.
func (l *wan) run(until Time, done func() bool) {
	for l.flush(); l.now < until && !done(); l.flush() {
		next := until
		if at, ok := l.core.Next(); ok {
			next = min(next, at)
		}
		if len(l.due) > 0 && l.due[0].at <= next {
			a := l.due[0]
			l.due = l.due[1:]
			l.now = max(l.now, a.at)
			a.run()
			continue
		}
		l.now = max(l.now, next)
		l.step(Input{Kind: Tick})
	}
}

func (l *wan) runFor(d time.Duration) { l.run(l.now+d, func() bool { return false }) }

// start connects the nodes without waiting for their first frames.
func (l *wan) start() {
	l.step(Input{Kind: MapUpdate, Map: l.m, Router: hashRouter(len(l.shards))})
	for _, n := range l.nodes {
		l.up(n)
	}
	var beat func()
	beat = func() {
		for _, n := range l.nodes {
			if n.up {
				n.out = append(n.out, &nodev1.ExchangeResponse{NodeTimeMs: millis(l.now)})
			}
		}
		l.after(l.now+2*time.Second, beat)
	}
	beat()
}

func uniformLatency(nodes int, latency time.Duration) map[uint64]time.Duration {
	m := map[uint64]time.Duration{}
	for i := range nodes {
		m[uint64(i+1)] = latency
	}
	return m
}

var latencies = []time.Duration{
	500 * time.Microsecond, 40 * time.Millisecond, 150 * time.Millisecond, 300 * time.Millisecond,
}

// TestOneRoundTrip checks that a remote acquire costs one request and one round trip once the leader is known, even on
// a stalling link.
func TestOneRoundTrip(t *testing.T) {
	for _, latency := range latencies {
		for _, stall := range []time.Duration{0, 700 * time.Millisecond} {
			l := newWan(newSim(1, 2, 3), uniformLatency(3, latency))
			l.start()
			c := l.open(1)
			took := func(name string) time.Duration {
				seq, start := c.acquire(name, 0), l.now
				l.run(start+10*time.Second, func() bool { return c.tokens[seq] != 0 })
				return l.now - start
			}
			cold := took("x")
			l.runFor(10 * time.Second)
			l.stall = [2]Time{l.now + latency, l.now + latency + stall}
			if d := took("x2"); hashShard(l.sim, "x2") != hashShard(l.sim, "x") || d < 2*latency ||
				d > 2*latency+stall {
				t.Errorf("latency %v, stall %v: acquire took %v, want one round trip", latency, stall, d)
			}
			l.runFor(10 * time.Second)
			// The first acquire also discovers the leader.
			if l.received["acquire 1"] > 2 || l.received["acquire 2"] != 1 || len(l.received) != 2 ||
				cold > 4*latency {
				t.Errorf("latency %v, stall %v: first acquire took %v; nodes received %v",
					latency, stall, cold, l.received)
			}
		}
	}
}

// TestRemoteRenewals checks that each renewal is forwarded and acknowledged exactly once, regardless of
// latency.
func TestRemoteRenewals(t *testing.T) {
	for _, latency := range latencies {
		l := newWan(newSim(1, 2, 3), uniformLatency(3, latency))
		l.start()
		c := l.open(1)
		c.acquire("x", 0)
		l.runFor(5 * time.Second)
		l.received["renewal"] = 0
		const beats = 12
		acked := 0
		for range beats {
			call := c.start(c.byTag())
			l.runFor(lockv1.DefaultTTL / 3)
			acked += len(c.finals[call].GetKeepAlive().GetRenewedTags())
		}
		if l.received["renewal"] != beats || acked != beats {
			t.Errorf("latency %v: sent %d renewals, node received %d, client got %d acks",
				latency, beats, l.received["renewal"], acked)
		}
	}
}

// TestNewStreamRenewsRemoteLeases checks that the first renewal on a new stream takes one round trip, and no request.
func TestNewStreamRenewsRemoteLeases(t *testing.T) {
	for _, latency := range latencies {
		l := newWan(newSim(1, 2, 3), uniformLatency(3, latency))
		l.start()
		a := l.open(1)
		a.acquire("x", 0)
		l.runFor(5 * time.Second)
		a.disconnect()
		clear(l.received)
		b, start := l.attach(2, a), l.now
		call := b.start(b.byTag())
		l.run(start+10*time.Second, func() bool { return b.finals[call] != nil })
		if len(b.finals[call].GetKeepAlive().GetRenewedTags()) != 1 || l.now-start > 2*latency+leaderBatchDelay ||
			len(l.received) != 1 {
			t.Errorf("latency %v: got %v after %v; nodes received %v", latency, b.finals[call], l.now-start, l.received)
		}
	}
}

// TestRecoveryAfterOutage checks that after a one-minute outage each parked request is sent once and every session
// recovers.
func TestRecoveryAfterOutage(t *testing.T) {
	const sessions = 300
	for _, latency := range latencies {
		l := newWan(newSim(1, 2, 3), uniformLatency(3, latency))
		l.start()
		l.runFor(time.Second)
		var cs []*streamClient
		for i := range sessions {
			c := l.open(StreamID(i + 1))
			c.acquire(fmt.Sprint("held-", i), 0)
			cs = append(cs, c)
		}
		l.runFor(5 * time.Second)
		for _, n := range l.nodes {
			l.down(n)
		}
		clear(l.received)
		for i, c := range cs {
			c.acquire(fmt.Sprint("wanted-", i), 0)
		}
		beat := func() {
			for _, c := range cs {
				c.repeat()
				c.start(c.byTag())
			}
		}
		for end := l.now + time.Minute; l.now < end; l.runFor(lockv1.DefaultTTL / 3) {
			beat()
		}
		l.runFor(callTimeout) // only the calls of the last beat are open at the end of the outage
		beat()
		if len(l.received) != 0 {
			t.Fatalf("disconnected nodes received %v", l.received)
		}
		for _, n := range l.nodes {
			l.up(n)
		}
		l.runFor(2*latency + 2*route.MaxBackoff)
		l.runFor(2*latency + leaderBatchDelay)
		total := 0
		for label, n := range l.received {
			total += n
			// Leader discovery adds one request per shard.
			if label == "acquire 2" && n > sessions+len(l.shards) || label == "renewal" && n > sessions {
				t.Errorf("latency %v: nodes received %q %d times from %d sessions", latency, label, n, sessions)
			}
		}
		granted := 0
		for _, c := range cs {
			if c.tokens[2] != 0 {
				granted++
			}
		}
		if granted != sessions || total > 3*sessions {
			t.Errorf("latency %v: got %d grants, want %d; nodes received %v", latency, granted, sessions, l.received)
		}
	}
}

// TestLocalLocksAvoidRemoteRegions checks that a session acquires and renews local locks without waiting for a
// remote region.
func TestLocalLocksAvoidRemoteRegions(t *testing.T) {
	const near, far = 500 * time.Microsecond, 150 * time.Millisecond
	w := newSim(1, 3, 2)
	w.setRegions("eu", "eu", "us", "eu")
	for i, node := range []uint64{1, 2, 1} {
		w.shards[i].leader = node
		w.m.Shards[i+1].Replicas = []*placementv1.Replica{{Id: 1, Node: node}}
	}
	l := newWan(w, map[uint64]time.Duration{1: near, 2: far})
	l.start()
	l.runFor(time.Second)
	call := unaryID(0)
	do := func(req proto.Message) (proto.Message, time.Duration) {
		call++
		start := l.now
		l.begin(call, Call{Request: req})
		l.run(start+10*time.Second, func() bool { return len(l.results[call]) > 0 })
		if len(l.results[call]) != 1 || l.results[call][0].Failure != nil {
			t.Fatalf("%T: %v", req, l.results[call])
		}
		return l.results[call][0].Response, l.now - start
	}
	id, _ := do(&lockv1.OpenSessionRequest{Client: "c"})
	keepAlive := &lockv1.KeepAliveRequest{
		SessionId: id.(*lockv1.OpenSessionResponse).SessionId, Tags: map[string]uint64{},
	}
	acquire := func(shard int) time.Duration {
		name := "x"
		for hashShard(w, name) != shard {
			name += "x"
		}
		r, d := do(&lockv1.AcquireRequest{
			SessionId: id.(*lockv1.OpenSessionResponse).SessionId, Name: name, RequestId: fmt.Sprintf("%032x", call+1),
		})
		if !r.(*lockv1.AcquireResponse).Granted {
			t.Fatalf("%s was not granted", name)
		}
		keepAlive.Tags[r.(*lockv1.AcquireResponse).Tag] = 0
		return d
	}
	if d := acquire(0); d > 20*near {
		t.Errorf("the first acquire took %v", d)
	}
	if d := acquire(2); d > 20*near {
		t.Errorf("an acquire in another shard of this region took %v", d)
	}
	if _, d := do(keepAlive); d > leaderBatchDelay+20*near {
		t.Errorf("a KeepAlive took %v", d)
	}
	if d := acquire(1); d < 2*far || d > 2*far+20*near {
		t.Errorf("an acquire in a remote shard took %v", d)
	}
}

// TestRTTIsCapped checks that an RTT of seconds, measured on an overloaded node, does not inflate its
// timeouts.
func TestRTTIsCapped(t *testing.T) {
	w := newSim(1, 1, 3)
	w.boot()
	for _, n := range w.core.routes.Nodes {
		w.step(Input{Kind: NodeFrame, Node: n.ID, Response: &nodev1.ExchangeResponse{}, RTT: 10 * time.Second})
		if got := n.Timeout(time.Second); got <= time.Second || got > 3*time.Second {
			t.Errorf("node %d: got timeout %v, want 1 to 3 s", n.ID, got)
		}
	}
}
