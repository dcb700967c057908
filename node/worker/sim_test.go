package worker

import (
	"bytes"
	"container/heap"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/cryptotest"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

const (
	milli  = time.Millisecond
	second = 1000 * milli
	// startIndex and startTerm are those of the snapshot that replicas begin with.
	startIndex, startTerm = 10, 5
)

// sim is a cluster of workers on one thread and virtual time, over a modelled
// network and modelled disks.
type sim struct {
	t     testing.TB
	rng   *rand.Rand
	now   Time
	nodes []*simNode
	net   netHeap
	seq   uint64

	// Faults of the network.
	drop, dup   float64
	delayMax    Time
	delay       func() Time // additional delay, or nil
	cut         map[[2]NodeID]bool
	dropAppends NodeID // the node whose appends are lost, or 0
	shards      []shard.ID
	responses   map[uint64][]*nodev1.Response
	onReply     func(n *simNode, r Reply)
	nextID      uint64
	policy      SnapshotPolicy
	limits      Limits
	shardLimits shard.Limits
	debugLog    bool
	results     map[uint64]CallResult
	snapshotOK  func(to NodeID) bool
	// snapshotTravel is the time that sending a snapshot takes.
	snapshotTravel Time
	trace          func(n *simNode, in *Input, out *Output)

	// snapshotTime is the longest time that a snapshot takes to be written.
	snapshotTime Time
	diskFull     bool // snapshots can't be written
	lowOnMemory  map[NodeID]*nodev1.MemoryShortage

	// spare is the number of nodes, the last in the cluster, that start without replicas.
	spare int
	// placed is the newest placement map.
	placed      *Placement
	nextReplica uint64

	stepNet           stepNetwork
	bootstrapReplicas map[shard.ID]uint64
}

type simNode struct {
	s      *sim
	id     NodeID
	w      *Worker
	in     Input
	out    Output
	up     bool
	paused bool // process pause
	pausedAt,
	tickAt Time
	streams StreamID

	// Disk.
	disk      map[shard.ID]*logstore.ReplicaState
	tombs     map[shard.ID]uint64 // lowest replica ID that may still be created
	placed    *Placement          // the newest persisted map
	files     map[string][]byte
	damaged   map[string]bool // files that can't be sent
	unsynced  []syncBatch
	written   []writtenFile
	syncTime  Time
	stuckDisk bool
	fileSeq   int
	draining  bool
	// diskStalled is the value of Input.DiskStalled.
	diskStalled bool
	// strained makes the node report a long delay.
	strained   bool
	impairment load.Impairment
	// late is the PeerState.Late of the node.
	late    []uint64
	drained bool
	lastMap *placementv1.Map
}

type syncBatch struct {
	at    Time
	steps []logstore.Append
}

// writtenFile is a snapshot write that completes at the given time.
type writtenFile struct {
	at      Time
	done    SnapshotWritten
	content []byte
}

type packet struct {
	at  Time
	seq uint64
	to  NodeID
	m   RaftMessage
	// content is the snapshot file of a MsgSnap.
	content []byte
	from    NodeID
}

type netHeap []packet

func (h netHeap) Len() int { return len(h) }
func (h netHeap) Less(i, j int) bool {
	return h[i].at < h[j].at || h[i].at == h[j].at && h[i].seq < h[j].seq
}

func (h netHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *netHeap) Push(x any)   { *h = append(*h, x.(packet)) }
func (h *netHeap) Pop() any {
	old := *h
	x := old[len(old)-1]
	*h = old[:len(old)-1]
	return x
}

func newSim(t testing.TB, seed uint64, nodes, shards int, opts ...func(*sim)) *sim {
	if t, ok := t.(*testing.T); ok {
		cryptotest.SetGlobalRandom(t, seed) // raft's election jitter
	}
	s := &sim{t: t, rng: rand.New(rand.NewPCG(seed, 7)), now: second, delayMax: 1 * milli, cut: map[[2]NodeID]bool{},
		responses: map[uint64][]*nodev1.Response{}, results: map[uint64]CallResult{},
		placed: &Placement{Generation: 1}, nextReplica: 1 << 20}
	for i := range shards {
		s.shards = append(s.shards, shard.ID(i+1))
	}
	for _, o := range opts {
		o(s)
	}
	for i := range nodes {
		n := &simNode{s: s, id: NodeID(i + 1), disk: map[shard.ID]*logstore.ReplicaState{},
			tombs: map[shard.ID]uint64{},
			files: map[string][]byte{}, syncTime: 1 * milli}
		s.nodes = append(s.nodes, n)
	}
	m := s.initialMap()
	for _, n := range s.nodes {
		n.bootstrap(m)
		n.start()
	}
	return s
}

func (s *sim) replicaID(id shard.ID, n NodeID) uint64 {
	return uint64(id)*100 + uint64(n)
}

func (s *sim) initialMap() *placementv1.Map {
	m := &placementv1.Map{ClusterId: "00112233445566778899aabbccddeeff", Generation: 1, NextNodeId: 100,
		NextShardId: 1000, NextReplicaId: 1 << 20,
		Pins: []*placementv1.Pin{{Region: "eu"}}}
	for _, n := range s.nodes {
		m.Nodes = append(m.Nodes, &placementv1.Node{Id: uint64(n.id), Name: fmt.Sprintf("n%d", n.id),
			Address: fmt.Sprintf("127.0.0.1:%d", 7000+n.id),
			Region:  "eu", Zone: fmt.Sprintf("z%d", n.id)})
	}
	for i, id := range append([]shard.ID{0}, s.shards...) {
		sh := &placementv1.Shard{Id: uint32(id), Region: "eu", Generation: 1}
		if id != 0 {
			per := ^uint64(0) / uint64(len(s.shards))
			first, last := per*uint64(i-1), per*uint64(i)-1
			if i > 1 {
				first = per * uint64(i-1)
			}
			if i == len(s.shards) {
				last = ^uint64(0)
			}
			sh.Owns = []*placementv1.Selector{{HashFirst: first, HashLast: last}}
		}
		p := PlacedShard{Shard: id}
		for _, n := range s.nodes[:len(s.nodes)-s.spare] {
			sh.Replicas = append(sh.Replicas, &placementv1.Replica{Id: s.replicaID(id, n.id), Node: uint64(n.id)})
			p.Replicas = append(p.Replicas, Peer{Replica: s.replicaID(id, n.id), Node: n.id})
		}
		m.Shards = append(m.Shards, sh)
		s.placed.Shards = append(s.placed.Shards, p)
	}
	return m
}

func (n *simNode) bootstrap(m *placementv1.Map) {
	n.placed = n.s.placed
	if int(n.id) > len(n.s.nodes)-n.s.spare {
		return
	}
	for _, sh := range m.Shards {
		var content []byte
		id := shard.ID(sh.Id)
		if id == 0 {
			pm, err := placement.NewMachine(m, startIndex)
			if err != nil {
				n.s.t.Fatal(err)
			}
			content = pm.Snapshot().Bytes()
		} else {
			var owns []shard.Selector
			for _, o := range sh.Owns {
				owns = append(owns, shard.Selector{Prefix: o.Prefix, HashFirst: o.HashFirst, HashLast: o.HashLast})
			}
			sm := shard.New(shard.Config{
				ID: id, Owns: owns, Floor: 1000, Index: startIndex, Term: startTerm, Limits: n.s.shardLimits,
			})
			var b bytes.Buffer
			sn := sm.Snapshot()
			if _, err := sn.WriteTo(&b); err != nil {
				n.s.t.Fatal(err)
			}
			sn.Close()
			content = b.Bytes()
		}
		name := fmt.Sprintf("initial-%d", id)
		n.files[name] = content
		cs := &raftpb.ConfState{}
		for _, r := range sh.Replicas {
			cs.Voters = append(cs.Voters, r.Id)
		}
		n.disk[id] = &logstore.ReplicaState{Shard: id, Replica: n.s.replicaID(id, n.id),
			HardState: logstore.HardState{Term: startTerm, Commit: startIndex},
			Base:      logstore.Base{Index: startIndex, Term: startTerm, ConfState: cs, Snapshot: name}}
	}
}

// start starts the node from its durable state.
func (n *simNode) start() {
	s := n.s
	cfg := Config{Node: n.id, Snapshots: s.policy, Limits: s.limits, DebugLog: s.debugLog}
	used := map[string]bool{}
	for _, p := range n.placed.Shards {
		id, d := p.Shard, n.disk[p.Shard]
		if d != nil && !slices.ContainsFunc(p.Replicas, func(p Peer) bool { return p.Replica == d.Replica }) {
			n.persist(&logstore.Append{Shard: id, Replica: d.Replica, Destroy: true})
			d = nil
		}
		if d == nil {
			continue
		}
		st := *d
		st.Entries = slices.Clone(d.Entries)
		rep := Replica{Shard: id, Replica: d.Replica, State: st, Peers: p.Replicas}
		if d.Base.Index == 0 {
			cfg.Replicas = append(cfg.Replicas, rep)
			continue
		}
		content, ok := n.files[d.Base.Snapshot]
		if !ok {
			s.t.Fatalf("node %d shard %d: base names file %q, which is gone", n.id, id, d.Base.Snapshot)
		}
		used[d.Base.Snapshot] = true
		var err error
		if id == 0 {
			rep.StoredMap = n.lastMap
			rep.Meta, err = placement.Restore(bytes.NewReader(content))
		} else {
			rep.Machine, err = shard.Restore(bytes.NewReader(content))
		}
		if err != nil {
			s.t.Fatal(err)
		}
		cfg.Replicas = append(cfg.Replicas, rep)
	}
	for f := range n.files {
		if !used[f] {
			delete(n.files, f)
		}
	}
	w, err := New(cfg)
	if err != nil {
		s.t.Fatal(err)
	}
	n.w, n.up, n.paused, n.in, n.drained, n.draining = w, true, false, Input{Placement: n.placement()}, false, false
	n.tickAt = s.now + Time(s.rng.Int64N(int64(100*milli)))
	n.streams += 1000
}

// crash kills the node and discards its unsynced writes.
func (n *simNode) crash() {
	n.up, n.paused, n.w = false, false, nil
	n.unsynced, n.written = nil, nil
	for _, o := range n.s.nodes {
		if o.up && !o.paused && !n.s.isCut(n.id, o.id) {
			o.in.PeersDown = append(o.in.PeersDown, n.id)
		}
	}
}

func (n *simNode) pause() {
	n.paused, n.pausedAt = true, n.s.now
}

func (n *simNode) resume() {
	n.paused = false
	n.in.ProcessPause = int64(n.s.now - n.pausedAt)
}

func (s *sim) isCut(a, b NodeID) bool { return s.cut[[2]NodeID{a, b}] }

// partition cuts the given nodes off from all others, both ways.
func (s *sim) partition(ids ...NodeID) {
	for _, a := range s.nodes {
		for _, b := range s.nodes {
			if slices.Contains(ids, a.id) != slices.Contains(ids, b.id) {
				s.cut[[2]NodeID{a.id, b.id}] = true
			}
		}
	}
}

func (s *sim) heal() { clear(s.cut) }

func (s *sim) post(from *simNode, m RaftMessage) {
	p := packet{to: m.Peer, from: from.id, m: m}
	p.m.Peer = from.id
	if m.SnapshotFile != "" {
		p.content = bytes.Clone(from.files[m.SnapshotFile])
		if p.content == nil {
			s.t.Fatalf("node %d shard %d sends a snapshot whose file %q is gone", from.id, m.Shard, m.SnapshotFile)
		}
	}
	if from.id == s.dropAppends && m.Msg.GetType() == raftpb.MsgApp {
		return
	}
	if s.isCut(from.id, p.to) || s.rng.Float64() < s.drop || p.content != nil && s.snapshotOK != nil &&
		!s.snapshotOK(p.to) {
		if p.content != nil {
			from.in.SnapshotsSent = append(from.in.SnapshotsSent, SnapshotSent{
				Shard: m.Shard, Replica: m.Msg.GetTo(), Err: errors.New("dropped"),
			})
		}
		return
	}
	if p.content != nil && from.damaged[m.SnapshotFile] {
		from.in.SnapshotsSent = append(from.in.SnapshotsSent, SnapshotSent{
			Shard: m.Shard, Replica: m.Msg.GetTo(), Err: errors.New("damaged"), Damaged: true,
		})
		return
	}
	for {
		s.seq++
		p.seq, p.at = s.seq, s.now+milli/5+Time(s.rng.Int64N(int64(s.delayMax)))
		if s.delay != nil {
			p.at += s.delay()
		}
		if p.content != nil {
			p.at += s.snapshotTravel
		}
		heap.Push(&s.net, p)
		if s.rng.Float64() >= s.dup || p.content != nil {
			return
		}
	}
}

func (s *sim) arrive(p packet) {
	n := s.nodes[p.to-1]
	sent := func(err error) {
		if f := s.nodes[p.from-1]; p.content != nil && f.up {
			f.in.SnapshotsSent = append(f.in.SnapshotsSent, SnapshotSent{
				Shard: p.m.Shard, Replica: p.m.Msg.GetTo(), Err: err,
			})
		}
	}
	if !n.up {
		sent(errors.New("down"))
		return
	}
	if p.content != nil {
		n.fileSeq++
		p.m.SnapshotFile = fmt.Sprintf("received-%d-%d", p.m.Shard, n.fileSeq)
		n.files[p.m.SnapshotFile] = p.content
		var err error
		if p.m.Shard == 0 {
			p.m.RestoredMap, err = placement.Restore(bytes.NewReader(p.content))
		} else {
			p.m.Restored, err = shard.Restore(bytes.NewReader(p.content))
		}
		if err != nil {
			s.t.Fatal(err)
		}
		sent(nil)
	}
	n.in.Messages = append(n.in.Messages, p.m)
}

// run advances virtual time by d.
func (s *sim) run(d Time) {
	for end := s.now + d; s.now < end; {
		s.now += milli
		s.advance()
	}
}

// until runs the cluster until the condition holds, and fails the test after d.
func (s *sim) until(d Time, desc string, ok func() bool) {
	s.t.Helper()
	for end := s.now + d; !ok(); {
		if s.now >= end {
			s.t.Fatalf("timed out waiting for %s after %d ms", desc, d/milli)
		}
		s.run(milli)
	}
}

func (s *sim) advance() {
	s.stepNet.deliver(s)
	for len(s.net) > 0 && s.net[0].at <= s.now {
		s.arrive(heap.Pop(&s.net).(packet))
	}
	for _, n := range s.nodes {
		if n.up && !n.paused {
			n.advance()
		}
	}
}

func (n *simNode) advance() {
	s := n.s
	for len(n.unsynced) > 0 && n.unsynced[0].at <= s.now && !n.stuckDisk {
		for i := range n.unsynced[0].steps {
			n.persist(&n.unsynced[0].steps[i])
		}
		n.in.Synced = append(n.in.Synced, n.unsynced[0].steps...)
		n.unsynced = n.unsynced[1:]
	}
	for len(n.written) > 0 && n.written[0].at <= s.now {
		if n.written[0].done.Err == nil {
			n.files[n.written[0].done.File] = n.written[0].content
		}
		n.in.SnapshotsWritten = append(n.in.SnapshotsWritten, n.written[0].done)
		n.written = n.written[1:]
	}
	for s.now >= n.tickAt {
		n.in.Ticks++
		n.tickAt += 100 * milli
	}
	n.in.Ticks = min(n.in.Ticks, 10)
	if n.placed != s.placed && s.rng.IntN(20) == 0 {
		n.placed = s.placed // persisted before the worker receives it
		n.in.Placement = n.placement()
	}
	n.in.Draining, n.in.DiskStalled = n.draining, n.diskStalled
	n.in.Impairment = n.impairment
	// Take up to three steps at the same instant.
	for range 3 {
		next := n.out.Next
		if !n.pending() && (next == 0 || next > s.now) {
			return
		}
		n.step()
	}
}

func (n *simNode) pending() bool {
	i := &n.in
	return len(i.Messages)+i.Ticks+len(i.Requests)+len(i.Renewals)+len(i.Synced)+len(i.StreamsClosed)+
		len(i.SnapshotsSent)+len(i.SnapshotsWritten)+len(i.PeersDown)+len(i.Unreachable)+len(i.Calls)+
		len(i.StepResults) > 0 || i.ProcessPause > 0 ||
		i.Placement != nil
}

func (n *simNode) step() {
	s := n.s
	n.in.Now, n.in.WallMS = s.now, int64(s.now/milli)
	n.in.Peers = s.view()
	n.w.Step(&n.in, &n.out)
	if s.trace != nil {
		s.trace(n, &n.in, &n.out)
	}
	n.in = Input{Draining: n.draining}
	o := &n.out
	if o.Fatal != nil {
		s.t.Fatalf("node %d: %v", n.id, o.Fatal)
	}
	if len(o.Appends) > 0 {
		n.unsynced = append(n.unsynced, syncBatch{s.now + n.syncTime, slices.Clone(o.Appends)})
	}
	for _, m := range o.Messages {
		s.post(n, m)
	}
	for _, sn := range o.Snapshots {
		var b bytes.Buffer
		size, err := sn.Snapshot.WriteTo(&b)
		sn.Snapshot.Close()
		if err != nil {
			s.t.Fatal(err)
		}
		at := s.now
		if s.snapshotTime > 0 {
			at += Time(s.rng.Int64N(int64(s.snapshotTime)))
		}
		done := SnapshotWritten{Shard: sn.Shard, File: sn.File, Index: sn.Index, Bytes: size}
		if s.diskFull {
			done.Err = errors.New("disk full")
		}
		n.written = append(n.written, writtenFile{at, done, b.Bytes()})
	}
	for _, f := range o.RemoveFiles {
		delete(n.files, f)
	}
	s.stepNet.take(s, n, o)
	if o.Map != nil {
		n.lastMap = o.Map
	}
	n.drained = o.Drained
	for _, r := range o.Replies {
		if s.onReply != nil {
			s.onReply(n, r)
		}
		if r.Response != nil {
			s.responses[r.Response.Id] = append(s.responses[r.Response.Id], r.Response)
		}
	}
}

func (n *simNode) persist(a *logstore.Append) {
	d := n.disk[a.Shard]
	if a.Replica < n.tombs[a.Shard] || a.Destroy && d == nil {
		n.s.t.Fatalf("node %d: write for destroyed replica %d of shard %d", n.id, a.Replica, a.Shard)
	}
	if a.Destroy {
		delete(n.disk, a.Shard)
		n.tombs[a.Shard] = a.Replica + 1
		return
	}
	if d == nil {
		d = &logstore.ReplicaState{Shard: a.Shard, Replica: a.Replica}
		n.disk[a.Shard] = d
	}
	if d.Replica != a.Replica {
		n.s.t.Fatalf("node %d: write for replica %d of shard %d, but the disk has replica %d",
			n.id, a.Replica, a.Shard, d.Replica)
	}
	if a.ResetLog {
		d.Entries = nil
	}
	if a.Base != nil {
		d.Base = *a.Base
	}
	if len(a.Entries) > 0 {
		first := a.Entries[0].GetIndex()
		for len(d.Entries) > 0 && d.Entries[len(d.Entries)-1].GetIndex() >= first {
			d.Entries = d.Entries[:len(d.Entries)-1]
		}
		d.Entries = append(d.Entries, a.Entries...)
	}
	for a.TruncateTo > 0 && len(d.Entries) > 0 && d.Entries[0].GetIndex() <= a.TruncateTo {
		d.Entries = d.Entries[1:]
	}
	if a.HardState != nil {
		d.HardState = *a.HardState
	}
	n.checkChanges(d)
}

// leader returns the shard's ready leader with the highest term, or nil.
func (s *sim) leader(id shard.ID) *simNode {
	var best *simNode
	var term uint64
	for _, n := range s.nodes {
		if !n.up || n.paused {
			continue
		}
		if st, ok := n.w.Status(id); ok && st.Ready && st.Term > term {
			best, term = n, st.Term
		}
	}
	return best
}

func (s *sim) waitLeader(id shard.ID) *simNode {
	s.t.Helper()
	s.until(10*second, fmt.Sprintf("leader of shard %d", id), func() bool { return s.leader(id) != nil })
	return s.leader(id)
}

// checkReplicas checks that all listed replicas converge on the same state.
func (s *sim) checkReplicas() {
	s.t.Helper()
	for _, id := range append([]shard.ID{0}, s.shards...) {
		s.until(15*second, fmt.Sprintf("equal state of shard %d", id), func() bool {
			var applied, hash uint64
			i := slices.IndexFunc(s.placed.Shards, func(p PlacedShard) bool { return p.Shard == id })
			for i, p := range s.placed.Shards[i].Replicas {
				n := s.nodes[p.Node-1]
				if st, ok := n.w.Status(id); !ok || st.Replica != p.Replica {
					return false
				}
				a, h, _ := n.w.Hash(id)
				if i == 0 {
					applied, hash = a, h
				} else if a != applied {
					return false
				} else if h != hash {
					s.t.Fatalf("shard %d: replicas differ at index %d", id, a)
				}
			}
			return true
		})
	}
}

func (n *simNode) restart() {
	if !n.up {
		n.start()
	}
}
