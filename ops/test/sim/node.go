package sim

import (
	"errors"
	"fmt"
	"slices"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/eventloop"
	"github.com/mortise-lock/mortise/node/exchange"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/peerrpc"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// node is the simulated counterpart of host.Node. It supplies a virtual disk, network and clock to the
// production packages worker, eventloop, lifecycle, exchange, peerrpc and controller.
type node struct {
	w    *World
	p    *proc
	idx  int
	id   worker.NodeID // 0 until it has joined
	disk *disk
	dead bool // permanently down: it lost its disk or left the cluster
	// leaving is set once the node is chosen for decommissioning.
	leaving    bool
	currentMap *placementv1.Map // the placement map in use
	storedMap  *placementv1.Map // the placement map on disk
	persisting bool             // a write of currentMap to disk is scheduled
	// lastLeaders is when the replicas last knew a leader, and storedLeaders is its copy on disk.
	lastLeaders   *lifecycle.LastLeaders
	storedLeaders map[shard.ID]Time
	// pending has the callbacks of the calls in flight to the workers, by call ID.
	pending map[uint64]func(worker.CallResult)
	steps   *peerrpc.StepRouter
	router  *router

	loops       []*loop
	driver      *driver // nil unless the node runs the placement driver
	started     Time    // on the local clock
	ticker      eventloop.Ticker
	pauses      eventloop.PauseDetector
	performance performance
	raftStreams [][classes]*raftStream // by node index; nil for the node itself
	leaders     exchange.Leaders
	info        *placementv1.Node // its name, address and zone
	nonce       uint64            // join nonce; 0 for the initial nodes
	draining    bool
	drainEnd    Time
	received    int // snapshots received, for unique file names

	streams    []*nodeStream
	lastStream worker.StreamID

	// If crashIn is positive, the process crashes in the crashIn-th step from now, after stage crashStage.
	crashIn, crashStage int
	// If crashAfterVotes is positive, the process crashes after granting that many votes.
	crashAfterVotes int
	// onExpire, if set, is called after a proposal to expire a registration has been sent.
	onExpire func(shard.ID) (died bool)

	// unrelayed keeps the node's Raft streams on direct links, so that a cut link makes its replicas lag.
	unrelayed bool
	// heldDown keeps the node from starting until its volume is restored.
	heldDown bool
}

// loop runs one worker.
type loop struct {
	n       *node
	w       *worker.Worker
	in      *worker.Input
	spare   *worker.Input
	out     worker.Output
	cpu     cpu
	armed   bool
	wakeAt  Time // deadline of the timer; 0 if none is set
	paused  Time // total length of the pauses already reported to the worker
	drained bool
	applied uint64
	// seen is the last sampled applied index of each shard.
	seen map[shard.ID]uint64
	inc  uint64
	// stalledUntil is the time before which the worker does not run, although the rest of its process does.
	stalledUntil Time
	repeater     eventloop.Repeater
	// followsClock is set once the worker has been given cluster version 2.
	followsClock bool
	// unnoticed belongs to checkWakeUps.
	unnoticed map[*nodev1.Request]int
}

type (
	stepEvent struct{ *loop }
	wakeEvent struct{ *loop }
	tickEvent struct{ *node }
)

func (e stepEvent) fire(inc uint64) {
	l := e.loop
	if l.inc != inc || l.n.p.inc != inc {
		return
	}
	if w := l.n.w; w.now < l.stalledUntil {
		w.q.push(l.stalledUntil, e, inc)
		return
	}
	l.armed = false
	if l.n.p.paused {
		l.armed = true
		l.n.p.whenAwake(true, func() { l.armed = false; l.step() })
		return
	}
	l.step()
}

func (e wakeEvent) fire(inc uint64) {
	l := e.loop
	if l.inc != inc || l.n.p.inc != inc || l.wakeAt == 0 || l.n.w.now < l.wakeAt {
		return
	}
	l.wakeAt = 0
	l.wake()
}

func (e tickEvent) fire(inc uint64) {
	n := e.node
	if n.p.inc != inc {
		return
	}
	if n.p.paused {
		n.p.whenAwake(true, n.tick)
		return
	}
	n.tick()
}

func (n *node) tick() {
	at := n.p.local()
	n.pauses.Observe(at)
	n.sampleDelay(at)
	n.publishState()
	ticks := n.ticker.Advance(at)
	for _, l := range n.loops {
		l.in.Ticks += ticks
		l.wake()
		l.repeatHeartbeats(at)
	}
	n.w.q.push(n.p.at(at+eventloop.TickInterval), tickEvent{n}, n.p.inc)
	n.sendIdleFrames()
	switch {
	case n.disk.pendingFor() > diskFatalTimeout:
		n.fatal(errors.New("the disk has been stalled for a minute"))
	case n.draining && n.drainEnd <= at:
		n.finishShutdown()
	}
}

// repeatHeartbeats resends the heartbeats of a worker that has missed its ticks.
func (l *loop) repeatHeartbeats(now Time) {
	if due := l.repeater.Due(now); len(due) > 0 {
		l.n.w.stats.RepeatedHeartbeats += uint64(len(due))
		l.n.sendAll(due)
	}
}

// running reports whether the process is up and has started its workers.
func (n *node) running() bool { return n.p.up && len(n.loops) > 0 }

// wake schedules a step.
func (l *loop) wake() {
	if l.armed || l.cpu.deferWake() {
		return
	}
	l.armed = true
	l.n.w.q.push(l.n.w.now+10*us+l.n.w.upTo(l.n.w.cfg.StepTime), stepEvent{l}, l.inc)
}

func (l *loop) step() {
	n := l.n
	in := l.in
	l.in, l.spare = l.spare, in
	in.Now, in.WallMS = n.p.local(), n.p.wallMS()
	if total := n.pauses.Observe(in.Now); total > l.paused {
		in.ProcessPause, l.paused = int64(total-l.paused), total
		n.w.stats.ProcessPauses++
	}
	in.Ticks = min(in.Ticks, eventloop.MaxTicksPerStep)
	in.Draining = n.draining
	in.DiskStalled = n.disk.pendingFor() > diskStallThreshold
	in.Impairment, _ = lifecycle.Resources{Slow: n.performance.slow, LowOnSpace: n.disk.low}.Impairment()
	in.LowOnSpace, in.Peers = n.disk.low, n.performance.view
	out := &l.out
	before := l.w.Counters()
	n.w.fast.beforeStep(l, in)
	l.w.Step(in, out)
	n.w.fast.afterStep(l, out)
	if in.Ticks > 0 && len(n.w.pools) > 0 {
		l.checkWakeUps()
	}
	l.followsClock = l.followsClock || in.Placement != nil && in.Placement.ClusterVersion >= 2
	n.w.tokens.afterStep(l, out.Appends)
	if n.w.cfg.CPUCost > 0 {
		l.cpu.spend(n.p, workerStepCost(in, out, before, l.w.Counters()), l.finishStep, l.wake)
		return
	}
	l.finishStep()
}

// finishStep executes the output of a step whose CPU time has elapsed.
func (l *loop) finishStep() {
	n, in, out := l.n, l.spare, &l.out
	n.w.stats.Steps++
	n.w.mix(uint64(n.idx)<<56 ^ uint64(len(out.Messages))<<40 ^ uint64(len(out.Appends))<<24 ^
		uint64(len(out.Replies))<<8 ^ uint64(len(out.Logs)))
	stage := -1
	if n.crashIn > 0 {
		n.crashIn--
		if n.crashIn == 0 {
			stage = n.crashStage
		}
	}
	inc := l.inc
	n.w.forces.appended(out.Appends)
	l.sample()
	l.dispatch(out, stage)
	if n.p.inc != inc {
		return // crashed during the dispatch
	}
	l.repeater.Record(n.p.local(), in.Ticks, out.Messages)
	eventloop.ResetInput(in)
	if out.Next != 0 {
		l.setTimer(n.p.at(Time(out.Next)))
	}
}

func (l *loop) setTimer(at Time) {
	at = max(at, l.n.w.now)
	if l.wakeAt != 0 && l.wakeAt <= at {
		return // an earlier timer is pending, and its step will set the timer again
	}
	l.wakeAt = at
	l.n.w.q.push(at, wakeEvent{l}, l.inc)
}

// The stages of dispatch after which a crash can be injected.
const (
	stageStepped = iota
	stageSent
	stageSubmitted
	stageReplied
	stages
)

// dispatch executes a step's output in the same order as node/host. It crashes the node after the stage
// crashAfter, unless that is -1.
func (l *loop) dispatch(out *worker.Output, crashAfter int) {
	n := l.n
	die := func(stage int) bool {
		if stage != crashAfter {
			return false
		}
		n.w.recordFault(FaultCrashInStep, n.idx, "crash within a step")
		n.crash(false)
		if n.w.faults.phase != nil {
			// Schedule the restart here rather than when the fault was armed. A process pause can delay the
			// crash, and the restart must not come first.
			n.w.faults.undoAfter(ms+n.w.upTo(n.w.faults.phase.mix.MaxDuration), n.restart)
		}
		return true
	}
	if n.w.tracing() {
		l.trace(out)
	}
	if die(stageStepped) {
		return
	}
	if len(out.Messages) > 0 {
		n.sendAll(out.Messages)
	}
	if die(stageSent) || n.crashOnVote(out.Messages) {
		return
	}
	if n.onExpire != nil {
		if id, ok := findExpiry(out.Messages); ok && n.onExpire(id) {
			return
		}
	}
	if len(out.Appends) > 0 {
		n.disk.submit(out.Appends)
	}
	if die(stageSubmitted) {
		return
	}
	if len(out.Replies) > 0 {
		n.reply(out.Replies)
	}
	if len(out.Leaders) > 0 {
		n.leadersChanged(out.Leaders)
	}
	for _, s := range out.MigrationSteps {
		l.relayStep(s)
	}
	if die(stageReplied) {
		return
	}
	for i := range out.Snapshots {
		l.writeSnapshot(out.Snapshots[i])
	}
	for _, f := range out.RemoveFiles {
		n.p.later(n.w.upTo(100*ms), func() {
			if err := n.disk.files.Remove(f); err != nil {
				n.w.violate("snapshot", err.Error())
			}
		})
	}
	if out.Map != nil {
		n.setMap(out.Map)
	}
	for _, r := range out.Results {
		n.completeCall(r)
	}
	l.drained = out.Drained
	if out.Fatal != nil {
		n.w.violate("fatal", fmt.Sprintf("node %d: %v", n.id, out.Fatal))
		return
	}
	if n.draining && !slices.ContainsFunc(n.loops, func(l *loop) bool { return !l.drained }) {
		n.finishShutdown()
	}
}

// crashOnVote counts the votes granted in msgs against crashAfterVotes. If that reaches zero, it crashes the
// node, schedules a quick restart and returns true.
func (n *node) crashOnVote(msgs []worker.RaftMessage) bool {
	for i := range msgs {
		if m := msgs[i].Msg; n.crashAfterVotes > 0 && m.GetType() == raftpb.MsgVoteResp && !m.GetReject() {
			n.crashAfterVotes--
			if n.crashAfterVotes == 0 {
				n.crash(false)
				n.w.faults.undoAfter(ms+n.w.upTo(60*ms), n.restart)
				return true
			}
		}
	}
	return false
}

// sample passes changed state machines to the invariant checks. At every 32nd index it also records the state
// hash, for comparison across replicas, and at every 128th it checks the state machine's own invariants.
func (l *loop) sample() {
	c := l.w.Counters()
	if c.AppliedEntries == l.applied {
		return
	}
	l.applied = c.AppliedEntries
	for _, id := range l.w.Shards() {
		at := l.w.Applied(id)
		if at == l.seen[id] {
			continue
		}
		l.seen[id] = at
		if id != 0 {
			l.n.w.coverDiscards(l.w.Machine(id))
			l.n.w.forces.applied(l.w.Machine(id))
			l.n.w.ownership.observe(id, l.w.Machine(id))
			l.n.w.tokens.applied(l.w.Machine(id))
			l.n.w.limits.applied(l.w.Machine(id))
		}
		if id != 0 && at%128 == 0 && !l.n.w.cfg.NoHistory {
			if err := l.w.Machine(id).Check(); err != nil {
				l.n.w.violate("invariant", fmt.Sprintf("shard %d at index %d: %v", id, at, err))
			}
		}
		if at%32 == 0 && at > 0 && !l.n.w.cfg.NoHistory {
			_, hash, _ := l.w.Hash(id)
			// A recovered shard reuses the indexes of the lost entries.
			st, _ := l.w.Status(id)
			at += st.Term / lifecycle.RecoveryTermJump << 40
			l.n.w.record(history.Event{
				Kind: history.Applied, Client: -1, Node: l.n.idx, Shard: uint32(id), Index: at, Hash: hash,
			})
		}
	}
}

// sendAll groups messages by peer and class.
func (n *node) sendAll(msgs []worker.RaftMessage) {
	w := n.w
	for i := range w.outbox {
		for c := range w.outbox[i] {
			w.outbox[i][c] = w.outbox[i][c][:0]
		}
	}
	for i := range msgs {
		m := &msgs[i]
		if m.Msg.GetType() == raftpb.MsgSnap {
			n.sendSnapshot(*m)
			continue
		}
		c := classControl
		if len(m.Msg.GetEntries()) > 0 {
			c = classAppend
		}
		to := &w.outbox[w.byID[m.Peer].idx][c]
		*to = append(*to, *m)
	}
	for i := range w.outbox {
		for c := range w.outbox[i] {
			if b := w.outbox[i][c]; len(b) > 0 {
				n.raftStreams[i][c].send(b)
			}
		}
	}
}

// maxInboxMessages is the number of messages queued for one step that indicates a message storm, such as
// between a leader and a follower that lost acknowledged entries. A pause accumulates only a few thousand.
const maxInboxMessages = 100_000

// deliver queues inbound Raft messages at their workers.
func (n *node) deliver(b *raftBatch) {
	queue := func(i int, m worker.RaftMessage) {
		l := n.loops[i]
		l.in.Messages = append(l.in.Messages, m)
		if len(l.in.Messages) == maxInboxMessages {
			n.w.violate("liveness", fmt.Sprintf("%d messages are queued for one step of node %d",
				maxInboxMessages, n.id))
		}
		l.wake()
	}
	for i := range b.msgs {
		eventloop.Route(&b.msgs[i], len(n.loops), queue)
	}
	n.w.freeBatch(b)
}

// call passes c to the worker of its shard. done is not called if the node crashes first.
func (n *node) call(c worker.Call, done func(worker.CallResult)) {
	c.ID = n.w.newCall()
	n.pending[c.ID] = func(r worker.CallResult) {
		switch {
		case c.Propose != nil:
			n.w.observeMapProposal(&r)
		case c.TransferTo != 0 && r.Err == nil:
			n.w.stats.Transfers++
		}
		if done != nil {
			done(r)
		}
	}
	in := n.inbox(c.Shard)
	in.Calls = append(in.Calls, c)
}

func (n *node) completeCall(r worker.CallResult) {
	if f := n.pending[r.ID]; f != nil {
		delete(n.pending, r.ID)
		f(r)
	}
}

func (n *node) unreachable(id worker.NodeID) {
	for _, l := range n.loops {
		l.in.Unreachable = append(l.in.Unreachable, id)
		l.wake()
	}
}

func (n *node) loopOf(id shard.ID) *loop { return n.loops[eventloop.WorkerOf(id, len(n.loops))] }

func (n *node) synced(steps []logstore.Append) {
	for _, a := range steps {
		l := n.loopOf(a.Shard)
		l.in.Synced = append(l.in.Synced, a)
		l.wake()
	}
}

// inbox schedules a step of the shard's worker and returns the input for that step.
func (n *node) inbox(id shard.ID) *worker.Input {
	l := n.loopOf(id)
	l.wake()
	return l.in
}
