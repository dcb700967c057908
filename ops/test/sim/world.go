package sim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	gwcore "github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/sessiontoken"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// Time is a virtual duration or instant. World time counts from the start of the run and has no drift.
type Time = time.Duration

const (
	us     = time.Microsecond
	ms     = time.Millisecond
	second = time.Second
	hour   = time.Hour
)

// World is a simulated cluster with its clients, disks and network. It is not safe for concurrent use. Equal
// Configs give identical runs if crypto/rand, which Raft uses, is seeded too (see runSeed).
type World struct {
	cfg   Config
	now   Time
	rng   *rand.Rand
	q     queue
	net   network
	procs []*proc
	nodes []*node
	gws   []*gateway
	// Clients has all clients except those killed by FaultClientCrash.
	Clients    []*Client
	nextClient int // index of the next client
	downHosts  []*proc

	initialMap *placementv1.Map
	codec      *sessiontoken.Codec
	names      []lockName

	lastCall     uint64
	history      []history.Event
	hash         uint64
	stats        Stats
	problems     []Problem
	trace        func(line string)
	batches      []*raftBatch
	outbox       [][classes][]worker.RaftMessage
	online       *onlineChecker
	fast         *fastChecker
	tokens       *tokenChecker
	limits       *limitChecker
	clocks       *wallClocks
	milestones   []milestone
	progress     *progressChecker
	availability *availability
	store        map[string]uint64 // the fenced store: highest fencing token by lock name
	ledger       ledger
	// releasedByToken has the holds that another party has tried to release.
	releasedByToken map[heldToken]bool
	maps            mapsSeen
	ownership       ownershipChecker
	forces          *forceTracker
	rollbacks       []*rollback
	// byID has every node that a map lists.
	byID            map[worker.NodeID]*node
	faults          *injector
	final           *finalChecker
	workloadStopped bool
	hungHolds       []*curlHold // see curlHold.hang
	handles         handlePool
	pools           []*pool
	// onFrame, if set, observes the frames sent on established client-gateway and gateway-node streams.
	onFrame func(frame any)
	// onReply, if set, observes the replies of gateways to their clients.
	onReply func(*gwcore.Reply)
	// onRaftMessage, if set, observes the messages sent between nodes, except snapshots.
	onRaftMessage func(from, to *node, m *raftpb.Message)

	localRejections map[string]int // by name; see sparesLocalAcquire
}

// Problem is a violation of a guarantee or invariant. Promise is its tag, such as "P1" or "liveness".
type Problem struct {
	At      Time
	Promise string
	Text    string
}

func (p Problem) String() string { return fmt.Sprintf("%v: %s: %s", p.At, p.Promise, p.Text) }

// New builds a world and starts its processes. It panics if cfg does not describe a valid cluster.
func New(cfg Config) *World {
	cfg.setDefaults()
	w := &World{
		cfg: cfg, rng: rand.New(rand.NewPCG(cfg.Seed, 0x6d6f7274697365)), hash: 14695981039346656037,
		store: map[string]uint64{}, ledger: ledger{}, releasedByToken: map[heldToken]bool{},
		maps: mapsSeen{byGeneration: map[uint64]*placementv1.Map{}}, byID: map[worker.NodeID]*node{},
	}
	w.faults = &injector{
		w: w, proposals: map[worker.NodeID][]placement.Command{}, dropStepResults: map[shard.ID]bool{},
	}
	w.final = &finalChecker{w: w}
	w.availability = newAvailability(w)
	w.progress = &progressChecker{w: w, adminCalls: map[string]Time{}, dead: map[shard.SessionID]*deadSession{}}
	w.net = network{w: w, connections: map[tcpKey]*tcpConn{}}
	w.net.initWAN()
	w.trace = cfg.Trace
	w.online, w.fast, w.limits = newOnlineChecker(w), newFastChecker(w), newLimitChecker(w)
	w.forces, w.tokens, w.clocks = newForceTracker(w), newTokenChecker(w), newWallClocks(w)
	var infos []*placementv1.Node
	for i := range cfg.Nodes {
		infos = append(infos, w.nodeInfo(i, w.regionOf(i)))
	}
	m, err := placement.InitialMap("00112233445566778899aabbccddeeff", infos, cfg.Shards, cfg.Replicas)
	if err != nil {
		panic(err)
	}
	if cfg.ReplaceAfter > 0 {
		m.Settings = &placementv1.Settings{
			Balance: &placementv1.Balance{
				ReplaceAfterMs: uint64(cfg.ReplaceAfter / ms), Replicas: uint32(cfg.Replicas),
			},
		}
	}
	w.initTokens(m)
	w.initialMap = m
	w.observeMap(m)
	w.ownership = newOwnershipChecker(w, m)
	w.codec = sessiontoken.New(clusterkey.Fixed("a cluster key of the simulator"))
	for i := range cfg.Nodes {
		n := w.newNode(w.regionOf(i))
		n.id, n.storedMap = worker.NodeID(i+1), m
		w.byID[n.id] = n
		if err := n.bootstrap(m); err != nil {
			panic(err)
		}
	}
	w.clocks.chooseFaulty(m)
	for i := range cfg.Gateways {
		p := w.nodes[i%cfg.Nodes].p
		if !cfg.Embedded {
			p = w.newProc(fmt.Sprintf("gateway%d", i+1), i%cfg.Regions)
			w.availability.addServer(p)
		}
		w.gws = append(w.gws, w.newGateway(i, p))
	}
	for _, n := range w.nodes {
		if err := n.start(); err != nil {
			panic(err)
		}
	}
	for _, g := range w.gws {
		g.start()
	}
	w.makeNames()
	for range cfg.Clients {
		w.AddClient()
	}
	w.every(second, w.net.expireBlocked)
	w.every(second, newStaleSides(w).step)
	if w.progress.enabled() {
		w.every(sampleInterval, func() {
			w.availability.sample()
			w.progress.observeCleanups()
		})
	}
	return w
}

// initTokens sets the cluster version and the token floor of the initial map, as startup.Initializer does.
func (w *World) initTokens(m *placementv1.Map) {
	now := time.UnixMilli(w.clocks.trueMS())
	m.ClusterVersion, m.TokenMark = cmp.Or(w.cfg.ClusterVersion, m.ClusterVersion), w.cfg.TokenFloor
	if m.TokenMark == 0 || placement.TokensFollowClock(m) { // only a build of version 1 accepts a lower floor
		m.TokenMark = max(m.TokenMark, placement.TokenClock(now))
	}
	m.TokenLead = placement.TokenLead(m.TokenMark, now)
}

// AddClient starts a client process in a random region.
func (w *World) AddClient() *Client {
	if w.cfg.Regions > 1 {
		return w.AddClientIn(w.rng.IntN(w.cfg.Regions))
	}
	return w.AddClientIn(0)
}

// AddClientIn starts another client process in a region.
func (w *World) AddClientIn(region int) *Client {
	p := w.newProc(fmt.Sprintf("client%d", w.nextClient), region)
	c := &Client{w: w, p: p, Index: w.nextClient, gws: w.gatewaysIn(region),
		scriptStreams: map[*gateway]*scriptStream{}}
	p.client = w.nextClient
	w.nextClient++
	w.Clients = append(w.Clients, c)
	return c
}

func (w *World) after(d Time, f func()) { w.q.push(w.now+max(d, 0), funcHandler(f), 0) }

func (w *World) every(d Time, f func()) {
	w.after(d, func() { f(); w.every(d, f) })
}

// Run advances virtual time by d. It stops early at a violation.
func (w *World) Run(d Time) {
	for end := w.now + d; len(w.problems) == 0; {
		if len(w.q.heap) == 0 || w.q.heap[0].at > end {
			w.now = end
			return
		}
		w.fireNext()
	}
}

// Until processes events until ok returns true. It returns false after a violation or if that takes longer
// than d.
func (w *World) Until(d Time, ok func() bool) bool {
	for end := w.now + d; !ok(); {
		if len(w.problems) > 0 || len(w.q.heap) == 0 || w.q.heap[0].at > end {
			return false
		}
		w.fireNext()
	}
	return true
}

func (w *World) fireNext() {
	e := w.q.pop()
	w.now = e.at
	w.stats.Events++
	w.mix(uint64(e.at) ^ e.seq<<44)
	e.h.fire(e.arg)
}

func (w *World) mix(v uint64) {
	w.hash = (w.hash ^ v) * 1099511628211
	w.hash ^= w.hash >> 29
}

// Now returns the virtual time since the start of the run.
func (w *World) Now() Time { return w.now }

// Hash returns a digest of all events so far, for determinism checks.
func (w *World) Hash() uint64 { return w.hash }

func (w *World) chance(p float64) bool { return w.rng.Float64() < p }

// upTo returns a uniformly random duration in [0, d].
func (w *World) upTo(d Time) Time {
	if d <= 0 {
		return 0
	}
	return Time(w.rng.Int64N(int64(d) + 1))
}

func (w *World) between(a, b Time) Time { return a + w.upTo(b-a) }

// exp draws from an exponential distribution, at most ten times its mean.
func (w *World) exp(mean Time) Time {
	return Time(min(w.rng.ExpFloat64(), 10) * float64(mean))
}

func (w *World) newCall() uint64 { w.lastCall++; return w.lastCall }

func (w *World) violate(promise, text string) {
	w.problems = append(w.problems, Problem{w.now, promise, text})
	if w.tracing() {
		w.trace(fmt.Sprintf("%12v VIOLATION %s: %s", w.now, promise, text))
	}
}

func (w *World) record(e history.Event) {
	e.At = history.Time(w.now)
	w.mix(uint64(e.Kind)<<56 ^ uint64(e.Op)<<48 ^ uint64(e.Outcome)<<40 ^ e.Token<<8 ^ e.Call ^ e.Index<<20 ^ e.Hash)
	if w.cfg.NoHistory {
		return
	}
	if len(w.history) == cap(w.history) {
		w.history = slices.Grow(w.history, len(w.history)) // append would grow it by only a quarter
	}
	w.history = append(w.history, e)
	w.forces.observe(&w.history[len(w.history)-1])
	w.online.observe(&w.history[len(w.history)-1])
	w.progress.observe(&w.history[len(w.history)-1])
	if w.tracing() {
		w.traceEvent(&e)
	}
}

func clone[M proto.Message](m M) M { return proto.CloneOf(m) }

func pick[T any](w *World, list []T) T { return list[w.rng.IntN(len(list))] }

// violateIfFirst records a violation unless there already is one. Use it to report a timeout of
// [World.Until], which also returns false after any other violation.
func (w *World) violateIfFirst(promise, text string) {
	if len(w.problems) == 0 {
		w.violate(promise, text)
	}
}
