package gatewayfuzz

import (
	"errors"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/exchange"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// The first and the last range of names stay in shards 1 and 2. The middle one starts in shard 1, and can migrate.
var ranges = [3]shard.Selector{
	{HashLast: 1<<62 - 1}, {HashFirst: 1 << 62, HashLast: 1<<63 - 1}, {HashFirst: 1 << 63, HashLast: math.MaxUint64},
}

// names has a lock of each range, and another of the middle one.
var names = func() (names []string) {
	for i, wanted := 0, []int{0, 1, 2, 1}; len(names) < len(wanted); i++ {
		if name := strconv.Itoa(i); rangeOf(name) == wanted[len(names)] {
			names = append(names, name)
		}
	}
	return names
}()

func rangeOf(name string) int { return int(min(shard.HashName(name)>>62, 2)) }

// router routes by the shard that owns the middle range.
type router shard.ID

func (r router) Route(name string) (shard.ID, bool) {
	return [3]shard.ID{1, shard.ID(r), 2}[rangeOf(name)], true
}

func (r router) owned(id shard.ID) []shard.Selector {
	owns := []shard.Selector{ranges[2*(id-1)]}
	if id == shard.ID(r) {
		owns = append(owns, ranges[1])
	}
	return owns
}

// tokens is a core.TokenSigner whose tokens are indexes.
type tokens struct{ minted []core.Identity }

func (t *tokens) Mint(id core.Identity) string {
	if !slices.Contains(t.minted, id) {
		t.minted = append(t.minted, id)
	}
	return strconv.Itoa(slices.Index(t.minted, id))
}

func (t *tokens) Verify(token string) (core.Identity, error) {
	if i, err := strconv.Atoi(token); err == nil && i < len(t.minted) {
		return t.minted[i], nil
	}
	return core.Identity{}, errors.New("not a token")
}

func (t *tokens) Replace(string) string { return "" }

// node is the server that hosts the only replica of a shard, and its stream from the gateway.
type node struct {
	w       *world
	id      uint64
	shard   shard.ID
	disk    logstore.ReplicaState
	worker  *worker.Worker
	in      worker.Input
	out     worker.Output
	leaders exchange.Leaders

	stream worker.StreamID
	outbox *exchange.Outbox // nil while the stream is down
	inbox  []core.NodeSend  // sent by the gateway and not received yet
	full   bool             // the gateway's queue to the node has no room
}

func newNode(w *world, id shard.ID) *node {
	n := &node{w: w, id: uint64(id), shard: id, disk: logstore.ReplicaState{
		Shard: id, Replica: 1, HardState: logstore.HardState{Term: 1, Commit: 1},
		Base: logstore.Base{Index: 1, Term: 1, ConfState: &raftpb.ConfState{Voters: []uint64{1}}},
	}}
	n.start()
	return n
}

// start replaces the worker with one that recovers from the log.
func (n *node) start() {
	var err error
	n.worker, err = worker.New(worker.Config{Node: worker.NodeID(n.id)})
	if err != nil {
		n.w.t.Fatal(err)
	}
	replica := &worker.Replica{Shard: n.shard, Replica: 1, State: n.disk,
		Machine: shard.New(shard.Config{ID: n.shard, Owns: router(1).owned(n.shard), Index: 1, Term: 1})}
	replica.State.Entries = slices.Clone(n.disk.Entries)
	n.leaders, n.in = exchange.Leaders{}, worker.Input{Placement: &worker.Placement{
		Generation: 1, ClusterVersion: placement.MaxClusterVersion, Shards: []worker.PlacedShard{{
			Shard: n.shard, Bootstrap: replica, Replicas: []worker.Peer{{Replica: 1, Node: worker.NodeID(n.id)}},
		}},
	}}
	n.step()
}

// step runs the worker until it is idle. Writes are durable at once.
func (n *node) step() {
	for more := true; more; more = len(n.in.Synced) > 0 || n.out.Next == worker.Time(n.w.now) {
		in := n.in
		n.in, in.Now = worker.Input{}, worker.Time(n.w.now)
		n.worker.Step(&in, &n.out)
		if n.out.Fatal != nil {
			n.w.t.Fatal(n.out.Fatal)
		}
		for _, a := range n.out.Appends {
			n.in.Synced = append(n.in.Synced, a)
			if a.Base == nil { // a base only repeats the initial state
				n.disk.Entries = append(n.disk.Entries, a.Entries...)
			}
			if a.HardState != nil {
				n.disk.HardState = *a.HardState
			}
		}
		if hints := n.leaders.Update(n.out.Leaders); n.outbox != nil {
			n.outbox.PutLeaders(hints)
			n.reply(slices.DeleteFunc(n.out.Replies, func(r worker.Reply) bool { return r.Stream != n.stream }))
		}
		n.w.migration.observe(n)
	}
}

func (n *node) reply(replies []worker.Reply) {
	if err := n.outbox.Put(replies); err != nil {
		n.w.t.Fatal(err)
	}
}

// receive passes the gateway's frames to the worker, and reports whether there were any.
func (n *node) receive() bool {
	if len(n.inbox) == 0 {
		return false
	}
	for _, f := range n.inbox {
		routed := exchange.Route(n.stream, f.Requests, 1)
		n.outbox.ExpectLocates(routed.Locates, 1)
		n.in.Requests = append(n.in.Requests, routed.ByWorker[0]...)
		if len(f.Renew) > 0 {
			batch := &nodev1.RenewBatch{Renewals: f.Renew}
			n.in.Renewals = append(n.in.Renewals, worker.Renewals{Stream: n.stream, Batch: batch})
		}
	}
	n.inbox = n.inbox[:0]
	n.step()
	return true
}

// respond passes the node's frames to the gateway, and reports whether there were any.
func (n *node) respond() (sent bool) {
	if n.outbox == nil {
		return false
	}
	batch := n.outbox.Take(false)
	for f := batch.NextFrame(); f != nil; f = batch.NextFrame() {
		f.NodeTimeMs, sent = uint64(n.w.now.Milliseconds()), true
		n.w.step(core.Input{Kind: core.NodeFrame, Node: n.id, Response: f})
	}
	return sent
}

func (n *node) connect() {
	if n.outbox == nil {
		n.stream++
		n.outbox = exchange.NewOutbox(func() uint64 { return n.w.generation })
		n.outbox.PutLeaders(n.leaders.Hints())
		n.w.step(core.Input{Kind: core.NodeUp, Node: n.id})
	}
}

// disconnect loses the frames in both directions.
func (n *node) disconnect() {
	if n.outbox != nil {
		n.outbox, n.inbox, n.in.StreamsClosed = nil, nil, append(n.in.StreamsClosed, n.stream)
		n.w.step(core.Input{Kind: core.NodeDown, Node: n.id})
	}
}

// crash restarts the shard in a new term. If move is set, it gets another node ID, as after a failover.
func (n *node) crash(move bool) {
	n.disconnect()
	if move {
		n.id ^= 4
		n.w.generation++
	}
	n.start()
}

// sendMap gives the gateway the current placement map.
func (w *world) sendMap() {
	m := &placementv1.Map{ClusterId: "cluster", Generation: w.generation, NextShardId: 3}
	for _, n := range w.nodes {
		m.Shards = append(m.Shards, &placementv1.Shard{
			Id: uint32(n.shard), Replicas: []*placementv1.Replica{{Id: 1, Node: n.id}},
			Owns: placement.EncodeSelectors(w.migration.owner.owned(n.shard)),
		})
	}
	w.step(core.Input{Kind: core.MapUpdate, Map: m, Router: w.migration.owner})
}

// migration moves the middle range back and forth, in the role of the placement driver.
type migration struct {
	w      *world
	owner  router // according to the map
	id     uint64
	active bool
	// messages are the steps and their responses that are in transit. A crash of either node loses them.
	messages []func()
}

func (m *migration) other(n *node) *node { return m.w.nodes[2-n.shard] }

// advance delivers the messages in transit and repeats the request. If start is set, it starts a migration.
func (m *migration) advance(start bool) {
	if start && !m.active {
		m.active, m.id = true, m.id+1
	}
	messages := m.messages
	m.messages = nil
	for _, deliver := range messages {
		deliver()
	}
	if source := m.w.nodes[m.owner-1]; m.active {
		source.in.Calls = append(source.in.Calls, worker.Call{
			ID: driveCalls + m.id, Shard: source.shard, DriveMigration: &placementv1.Migration{
				Id: m.id, FromShard: uint32(source.shard), ToShard: uint32(m.other(source).shard),
				Names: placement.EncodeSelectors(ranges[1:2]),
			},
		})
		source.step()
	}
}

// driveCalls separates the IDs of DriveMigration calls from those of migration steps.
const driveCalls = 1 << 60

// observe handles the output of a node's step.
func (m *migration) observe(n *node) {
	for _, s := range n.out.MigrationSteps {
		m.send(m.other(n), func(in *worker.Input) { in.Calls = append(in.Calls, s) })
	}
	for _, d := range n.out.Results {
		if d.ID < driveCalls {
			m.send(m.other(n), func(in *worker.Input) { in.StepResults = append(in.StepResults, d) })
		}
		if d.Migration.GetCompleted() && m.active && d.ID == driveCalls+m.id {
			m.active, m.owner = false, 3-m.owner
			m.w.generation++
		}
	}
}

func (m *migration) send(to *node, add func(*worker.Input)) {
	m.messages = append(m.messages, func() {
		add(&to.in)
		to.step()
	})
}

// wait advances the clock. Frames in transit stay so.
func (w *world) wait(d time.Duration) {
	w.now += d
	for _, n := range w.nodes {
		n.in.Ticks = min(int(d/(100*time.Millisecond)), 2)
		n.step()
	}
	w.step(core.Input{Kind: core.Tick})
}

// deliver exchanges frames until none is in transit.
func (w *world) deliver() {
	for rounds, busy := 0, true; busy; rounds++ {
		if rounds == 1000 {
			w.t.Fatal("the gateway and the nodes exchange frames without a backoff")
		}
		busy = false
		for _, n := range w.nodes {
			received := n.receive()
			busy = n.respond() || received || busy
		}
	}
}
