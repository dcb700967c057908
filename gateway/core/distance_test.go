package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// regions puts the shards into regions, in order, and the gateway into one.
func (w *sim) regions(gateway string, shards ...string) {
	w.region = gateway
	w.core = w.newCore()
	for i, r := range shards {
		w.m.Shards[i+1].Region = r
	}
}

// TestReadyWithoutTheOthers: a region that is cut off from the others goes on with its
// own names, so that its gateways are ready.
func TestReadyWithoutTheOthers(t *testing.T) {
	for _, c := range []struct {
		region string
		ready  bool
	}{{"eu", true}, {"us", false}, {"asia", false}} { // nobody keeps names in asia
		w := newSim(1, 3, 3)
		w.regions(c.region, "eu", "us", "eu")
		w.boot()
		if ok, shards, led := w.core.Ready(); !ok || shards != 3 || led != 3 {
			t.Fatalf("%s: ready %v with %d of %d shards led", c.region, ok, led, shards)
		}
		w.down(w.nodes[1]) // which leads that of us
		if ok, shards, led := w.core.Ready(); ok != c.ready || shards != 3 || led != 2 {
			t.Errorf("%s: ready %v with %d of %d shards led", c.region, ok, led, shards)
		}
	}
}

// wan lets what passes between the gateway and the nodes take its time, in order.
type wan struct {
	*sim
	way   map[uint64]time.Duration // to a node, one way
	stall [2]Time                  // nothing arrives from its beginning to its end
	due   []arrival
	last  [2]map[uint64]Time // newest arrival, to and from each node
	// acts counts what arrived at nodes, by what it is.
	acts map[string]int
	news Time // when something last came to the gateway
}

type arrival struct {
	at  Time
	run func()
}

// gathers is how long a leader may gather renewals before it confirms them.
const gathers = 200 * time.Millisecond

func newWan(w *sim, way map[uint64]time.Duration) *wan {
	l := &wan{sim: w, way: way, last: [2]map[uint64]Time{{}, {}}, acts: map[string]int{}}
	w.seen = func(op any) {
		q, ok := op.(*nodev1.Request)
		switch {
		case !ok:
			l.acts["locate"]++
		case q.GetAcquire() != nil:
			l.acts[fmt.Sprint("acquire ", q.GetAcquire().Id.Seq)]++
		default:
			l.acts[fmt.Sprintf("%T", q.Op)[len("*nodev1.Request_"):]]++
		}
	}
	return l
}

func (l *wan) pass(dir int, node uint64, run func()) {
	at := l.now + l.way[node]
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

// load puts on its way what the gateway and the nodes have sent.
func (l *wan) load() {
	for _, n := range l.nodes {
		for _, q := range n.in {
			l.pass(0, n.id, func() { l.serve(n, q) })
		}
		for _, r := range n.renew {
			l.pass(0, n.id, func() {
				l.acts["renewal"]++
				l.after(l.now+gathers, func() { l.serveRenew(n, r) })
			})
		}
		for _, f := range n.out {
			l.pass(1, n.id, func() {
				if n.up {
					l.news = l.now
					l.step(Input{Kind: NodeFrame, Node: n.id, Response: f, RoundTrip: 2 * l.way[n.id]})
				}
			})
		}
		n.in, n.renew, n.out = nil, nil, nil
	}
}

// run lets time pass until then, or until done.
func (l *wan) run(until Time, done func() bool) {
	for l.load(); l.now < until && !done(); l.load() {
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

// start connects the nodes; their first frames are on their way then.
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

func everywhere(nodes int, way time.Duration) map[uint64]time.Duration {
	m := map[uint64]time.Duration{}
	for i := range nodes {
		m[uint64(i+1)] = way
	}
	return m
}

var ways = []time.Duration{500 * time.Microsecond, 40 * time.Millisecond, 150 * time.Millisecond, 300 * time.Millisecond}

// TestOneRoundTrip: an acquire of a far name costs one round trip, and one more the
// first time in a shard. Nothing is sent a second time while its answer is on its way,
// also over a link that stalls, and before the gateway knows who leads.
func TestOneRoundTrip(t *testing.T) {
	for _, way := range ways {
		for _, stall := range []time.Duration{0, 700 * time.Millisecond} {
			l := newWan(newSim(1, 2, 3), everywhere(3, way))
			l.start()
			c := l.open(1)
			took := func(name string) time.Duration {
				seq, begun := c.acquire(name, 0), l.now
				l.run(begun+10*time.Second, func() bool { c.poll(); return c.tokens[seq] != 0 })
				return l.now - begun
			}
			cold := took("x")
			l.runFor(10 * time.Second)
			l.stall = [2]Time{l.now + way, l.now + way + stall}
			if d := took("x2"); hashShard(l.sim, "x2") != hashShard(l.sim, "x") || d < 2*way || d > 2*way+stall {
				t.Errorf("%v away, a stall of %v: an acquire took %v", way, stall, d)
			}
			l.runFor(10 * time.Second)
			if l.acts["acquire 1"] != 1 || l.acts["acquire 2"] != 1 || l.acts["Register"] > 2 || cold > 6*way {
				t.Errorf("%v away, a stall of %v: the first acquire took %v; nodes heard %v", way, stall, cold, l.acts)
			}
		}
	}
}

// TestFarRenewals: a heartbeat goes to a far leader once, however long the way is, and
// each is acknowledged.
func TestFarRenewals(t *testing.T) {
	for _, way := range ways {
		l := newWan(newSim(1, 2, 3), everywhere(3, way))
		l.start()
		c := l.open(1)
		c.acquire("x", 0)
		l.runFor(5 * time.Second)
		l.acts["renewal"] = 0
		const beats = 12
		covered := 0
		for range beats {
			c.send(c.renewOp())
			l.runFor(DefaultTTL / 3)
			for _, e := range c.poll() {
				covered += len(e.GetRenewed().GetAcks())
			}
		}
		if l.acts["renewal"] != beats || covered != beats {
			t.Errorf("%v away: of %d heartbeats the node heard %d, and %d were acknowledged", way, beats, l.acts["renewal"], covered)
		}
	}
}

// TestSignOfLife: a heartbeat that goes far away is answered with an empty frame at
// once, so that the client does not look for a better gateway.
func TestSignOfLife(t *testing.T) {
	for _, region := range []string{"eu", "us"} {
		w := newSim(1, 2, 3)
		w.regions("eu", "eu", region)
		w.boot()
		c := w.open(1)
		name := "x"
		for hashShard(w, name) != 1 {
			name += "x"
		}
		c.acquire(name, 0)
		w.settle()
		var out Output
		w.core.Step(&Input{Kind: StreamFrame, Stream: 1, Frame: &lockv1.SessionRequest{EchoMs: c.echo, Ops: []*lockv1.SessionOp{c.renewOp()}}}, w.now, &out)
		if n := len(out.Streams); n != map[string]int{"eu": 0, "us": 1}[region] || n > 0 && len(out.Streams[0].Events) > 0 {
			t.Errorf("a heartbeat for a shard in %s was answered at once with %v", region, out.Streams)
		}
	}
}

// TestFarResume: a session with a short TTL that goes on at another gateway keeps what
// it holds far away: its heartbeat doesn't wait until the gateway knows where it is.
func TestFarResume(t *testing.T) {
	for _, way := range ways {
		l := newWan(newSim(1, 2, 3), everywhere(3, way))
		l.start()
		c := l.open(1)
		held := c.acquire("x", 0)
		l.runFor(5 * time.Second)
		c.poll()
		s := l.shards[hashShard(l.sim, "x")]
		var known []*lockv1.KnownEpoch
		for _, r := range s.regs {
			known = append(known, &lockv1.KnownEpoch{Shard: s.id, Registration: r.num, Epoch: r.epoch})
		}
		l.step(Input{Kind: StreamClosed, Stream: c.id})
		r := &client{w: l.sim, id: 9, att: 2, names: c.names, tokens: map[uint64]uint64{}, pending: map[uint64]bool{}, finals: map[uint64]int{}, renew: c.renew, seq: c.seq}
		l.step(Input{Kind: StreamOpened, Stream: 9})
		renew := r.renewOp()
		renew.GetRenew().Known = known
		begun := l.now
		r.send(&lockv1.SessionOp{Op: &lockv1.SessionOp_Resume{Resume: &lockv1.ResumeOp{SessionId: c.str, StreamGen: 2}}}, renew)
		covered, listed := Time(0), 0
		l.run(begun+10*time.Second, func() bool {
			for _, e := range r.poll() {
				if len(e.GetRenewed().GetAcks()) > 0 && covered == 0 {
					covered = l.now - begun
				}
				for _, h := range e.GetInventory().GetHolds() {
					if h.Seq == held {
						listed++
					}
				}
			}
			return false
		})
		if most := 2*way + gathers + gatherRenewals; covered == 0 || covered > most || listed != 0 {
			t.Errorf("%v away: leases were renewed %v after the resume, want at most %v; what is held was listed %d times", way, covered, most, listed)
		}
	}
}

// TestLinkReturns: a link that was down for a minute takes up what waited, each thing
// once, and every session goes on.
func TestLinkReturns(t *testing.T) {
	const sessions = 300
	for _, way := range ways {
		l := newWan(newSim(1, 2, 3), everywhere(3, way))
		l.start()
		l.runFor(time.Second)
		var cs []*client
		for i := range sessions {
			c := l.open(StreamID(i + 1))
			c.acquire(fmt.Sprint("held-", i), 0)
			cs = append(cs, c)
		}
		l.runFor(5 * time.Second)
		for _, n := range l.nodes {
			l.down(n)
		}
		beats := func(d time.Duration) {
			for end := l.now + d; l.now < end; {
				for i, c := range cs {
					c.send(c.renewOp())
					if i%len(cs) == 0 {
						l.runFor(DefaultTTL / 3)
					}
				}
			}
		}
		clear(l.acts)
		for i, c := range cs {
			c.acquire(fmt.Sprint("wanted-", i), 0)
		}
		beats(time.Minute)
		if len(l.acts) != 0 {
			t.Fatalf("nodes heard %v while they were out of reach", l.acts)
		}
		for _, n := range l.nodes {
			l.up(n)
		}
		l.runFor(2*way + 2*backoffMax)
		l.runFor(2*way + gathers)
		total := 0
		for what, n := range l.acts {
			total += n
			// One request per shard asks who leads.
			if what == "acquire 2" && n > sessions+len(l.shards) || what == "renewal" && n > sessions {
				t.Errorf("%v away: nodes heard %q %d times, from %d sessions", way, what, n, sessions)
			}
		}
		granted := 0
		for _, c := range cs {
			if c.poll(); c.tokens[2] != 0 {
				granted++
			}
		}
		if granted != sessions || total > 3*sessions {
			t.Errorf("%v away: %d of %d sessions got what they had asked for; nodes heard %v", way, granted, sessions, l.acts)
		}
	}
}

// TestNearNamesDontWait: a session of unary calls that lives in this region takes
// another lock here without a word of the nodes far away.
func TestNearNamesDontWait(t *testing.T) {
	const near, far = 500 * time.Microsecond, 150 * time.Millisecond
	w := newSim(1, 3, 2)
	w.regions("eu", "eu", "us", "eu")
	for i, node := range []uint64{1, 2, 1} {
		w.shards[i].leader = node
		w.m.Shards[i+1].Replicas = []*placementv1.Replica{{Id: 1, Node: node}}
	}
	l := newWan(w, map[uint64]time.Duration{1: near, 2: far})
	l.start()
	l.runFor(time.Second)
	call := CallID(0)
	do := func(req any) (any, time.Duration) {
		call++
		begun := l.now
		l.step(Input{Kind: CallStarted, Call: call, Request: req, OwnID: true})
		l.run(begun+10*time.Second, func() bool { return len(l.answers[call]) > 0 })
		if len(l.answers[call]) != 1 || l.answers[call][0].Failure != nil {
			t.Fatalf("%T: %v", req, l.answers[call])
		}
		return l.answers[call][0].Response, l.now - begun
	}
	id, _ := do(&lockv1.OpenSessionRequest{Client: "c"})
	acquire := func(shard int) time.Duration {
		name := "x"
		for hashShard(w, name) != shard {
			name += "x"
		}
		r, d := do(&lockv1.AcquireRequest{SessionId: id.(*lockv1.OpenSessionResponse).SessionId, Name: name, RequestId: fmt.Sprintf("%032x", call+1)})
		if !r.(*lockv1.AcquireResponse).Granted {
			t.Fatalf("%s was not granted", name)
		}
		return d
	}
	if d := acquire(0); d > 20*near {
		t.Errorf("the first acquire took %v", d)
	}
	if d := acquire(2); d > 20*near {
		t.Errorf("an acquire in another shard of this region took %v", d)
	}
	if _, d := do(&lockv1.KeepAliveRequest{SessionId: id.(*lockv1.OpenSessionResponse).SessionId}); d > 20*near {
		t.Errorf("a KeepAlive took %v", d)
	}
	if d := acquire(1); d < 4*far || d > 6*far+20*near {
		t.Errorf("an acquire in a far shard took %v", d)
	}
}

// TestSlowIsNotFar: a node that answered a ping after seconds, because its host was busy,
// is not waited for as if it were on the moon.
func TestSlowIsNotFar(t *testing.T) {
	w := newSim(1, 1, 3)
	w.boot()
	for id, n := range w.core.nodes {
		w.step(Input{Kind: NodeFrame, Node: id, Response: &nodev1.ExchangeResponse{}, RoundTrip: 10 * time.Second})
		if p := n.patience(time.Second); p <= time.Second || p > 3*time.Second {
			t.Errorf("node %d is waited for for %v", id, p)
		}
	}
}
