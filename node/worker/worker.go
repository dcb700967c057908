package worker

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/node/fastlock"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/raftgroup"
	"github.com/mortise-lock/mortise/proto/indexheap"
	"github.com/mortise-lock/mortise/shard"
)

// nodeDownTicks is how long a node counts as down after its connection broke, unless a message from it arrives.
const nodeDownTicks = 20

// Worker runs a set of replicas. It is not safe for concurrent use.
type Worker struct {
	env
	replicas []*replica // in shard order
	byShard  map[shard.ID]*replica

	dirty   []*replica // to run in this step
	yielded []*replica // to run in the next step
	timers  indexheap.Heap[*replica]

	heartbeats heartbeats
	admission  admission

	// These are shared by all leaders.
	reads       readScheduler
	quotas      nameQuotas
	renewals    renewalTable
	closed      closedStreams
	watchBudget share.Pool[string] // for blocked Describes and FindFrees
	fastBudget  fastlock.Budget
	fastFetches int

	destroyed       []destroyedReplica
	abandonedWrites []string // snapshot files still being written for destroyed replicas

	// reportedRejections is the number of capacity rejections at the previous AddLoad.
	reportedRejections uint64
	// gatewayQueued is set if a request since the previous AddLoad had waited long in a gateway's queue.
	gatewayQueued bool
}

// New returns a worker for restored replicas. It fails if the configuration is invalid or the stored state is
// inconsistent.
func New(cfg Config) (*Worker, error) {
	cfg.setDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	w := &Worker{
		env: env{
			cfg: cfg, numReplicas: len(cfg.Replicas), downUntil: make(map[NodeID]uint64),
			clusterVersion: cfg.ClusterVersion, tokenLead: cfg.TokenLead, clocks: make(peerClocks),
		},
		byShard: make(map[shard.ID]*replica, len(cfg.Replicas)),
		closed:  closedStreams{set: make(map[StreamID]bool)},
	}
	w.heartbeats, w.reads, w.renewals = heartbeats{env: &w.env}, readScheduler{env: &w.env}, newRenewalTable(&w.env)
	w.admission, w.quotas = newAdmission(&w.env), nameQuotas{env: &w.env, table: quota.NewTable(nil)}
	w.watchBudget.Capacity, w.fastBudget.Bytes.Capacity = int64(cfg.Limits.WatchBytes), int64(cfg.Limits.FastBytes)
	for i := range cfg.Replicas {
		r, err := newReplica(w, &cfg.Replicas[i])
		if err != nil {
			return nil, fmt.Errorf("worker: shard %d replica %d: %w",
				cfg.Replicas[i].Shard, cfg.Replicas[i].Replica, err)
		}
		w.replicas = append(w.replicas, r)
		w.byShard[r.shard] = r
	}
	w.cfg.Replicas = nil // release the loaded state
	slices.SortFunc(w.replicas, func(a, b *replica) int { return cmp.Compare(a.shard, b.shard) })
	for _, r := range w.replicas {
		r.Wake()
	}
	return w, nil
}

// Step processes the input and overwrites *out with the resulting work, reusing its slices. After a step has set
// Output.Fatal, further steps do nothing.
func (w *Worker) Step(in *Input, out *Output) {
	out.reset()
	if w.failed {
		return
	}
	w.in, w.out, w.now = in, out, max(w.now, in.Now)
	w.workLeft = w.stepBudget()
	w.observeCondition(in)
	w.handleEvents(in)
	w.handleRequests(in)
	for _, r := range w.yielded {
		r.Wake()
	}
	w.yielded = w.yielded[:0]
	w.handOver()
	w.fireTimers()
	for i := 0; i < len(w.dirty) && !w.failed; i++ { // running a replica may append to w.dirty
		w.dirty[i].dirty = false
		w.dirty[i].run()
	}
	w.dirty = w.dirty[:0]
	if !w.failed {
		out.Next = w.reads.run()
	}
	w.heartbeats.flush()

	out.Impairment = w.reportedImpairment()
	out.Drained = w.draining && !slices.ContainsFunc(w.replicas, (*replica).blocksDrain)
	if len(w.yielded) > 0 || w.admission.len() > 0 {
		out.Next = w.now
	} else if len(w.timers) > 0 {
		out.Next = earliest(out.Next, w.timers[0].wakeAt)
	}
	out.Logs = append(out.Logs, w.logs...)
	w.in, w.out, w.logs = nil, nil, nil
}

// handleEvents processes the input from the clock, the placement map, peers and the disk.
func (w *Worker) handleEvents(in *Input) {
	if in.ProcessPause > 0 {
		for _, r := range w.replicas {
			if r.leader != nil {
				r.leader.leases.extendForPause(in.ProcessPause)
			}
		}
	}
	w.applyPlacement(in.Placement)
	for i := range in.Messages {
		m := &in.Messages[i]
		w.clocks.observe(m.Peer, m.WallMS, w.now)
		if m.Beats != nil {
			w.receiveBeats(m)
		} else {
			w.receive(m)
		}
	}
	for i := range in.Synced {
		w.synced(&in.Synced[i])
	}
	for i := range in.SnapshotsWritten {
		w.snapshotWritten(&in.SnapshotsWritten[i])
	}
	for _, s := range in.SnapshotsSent {
		if r := w.byShard[s.Shard]; r != nil {
			r.snapshots.sent(&s)
		}
	}
	for _, n := range in.Unreachable {
		for _, r := range w.replicas {
			r.group.ReportUnreachable(n)
		}
	}
	for _, n := range in.PeersDown {
		w.peerDown(n)
	}
	for range in.Ticks {
		w.tick()
	}
}

// handleRequests processes the input from gateways, the placement driver and migrating shards.
func (w *Worker) handleRequests(in *Input) {
	for _, s := range in.StreamsClosed {
		w.closed.add(s)
		for _, r := range w.replicas {
			if r.leader != nil {
				r.leader.responder.streamClosed(s)
				r.leader.watches.streamClosed(s)
			}
		}
	}
	for i := range in.Renewals {
		w.renew(&in.Renewals[i])
	}
	w.admit(in.Requests)
	for _, c := range in.Calls {
		w.call(&c)
	}
	for i := range in.StepResults {
		w.migrationStepDone(&in.StepResults[i])
	}
}

// call starts a request of the control plane.
func (w *Worker) call(c *Call) {
	switch r := w.byShard[c.Shard]; {
	case r == nil, c.DriveMigration != nil && r.m == nil:
		w.out.complete(CallResult{ID: c.ID, Err: ErrNotLeader})
	case c.SetMembers != nil, c.DriveMigration != nil:
		// A deposed leader would report stale members, or names as migrated that the shard has since imported.
		r.admitRead(readItem{call: c})
	case c.Step != nil:
		w.admitMigrationStep(c)
	case c.Propose != nil:
		if err := w.admitMapProposal(c); err != nil {
			w.out.complete(CallResult{ID: c.ID, Err: err})
		}
	default:
		w.requestTransfer(r, c)
	}
}

// lockReplica returns the local replica of a lock shard if it may handle requests, or nil. A leader with a pending
// assignment may not: it could grant and renew names that the map has given to another shard.
func (w *Worker) lockReplica(id shard.ID) *replica {
	r := w.byShard[id]
	if id == 0 || r != nil && r.leader != nil && r.awaitsAssignment() {
		return nil
	}
	return r
}

// synced handles a write that has become durable.
func (w *Worker) synced(a *logstore.Append) {
	if a.Destroy {
		w.removeDestroyedFiles(a)
	} else if r := w.byShard[a.Shard]; r != nil && r.group.ID == a.Replica {
		if a.Base != nil {
			r.snapshots.baseDurable(a.Base)
		}
		r.group.Synced(a)
		r.Wake()
	}
}

// peerDown starts early elections for the shards whose leader is on a node with a broken connection.
func (w *Worker) peerDown(n NodeID) {
	if n == 0 || n == w.cfg.Node {
		return
	}
	w.downUntil[n] = w.ticks + nodeDownTicks
	budget := raftgroup.Budget{Campaigns: w.cfg.Limits.Campaigns}
	for _, r := range w.replicas {
		r.group.ReportDown(n, &budget)
	}
}

func (w *Worker) tick() {
	w.ticks++
	w.renewals.tick()
	maps.DeleteFunc(w.downUntil, func(_ NodeID, until uint64) bool { return w.ticks >= until })
	if w.ticks%uint64(w.cfg.HeartbeatTick) == 0 {
		w.startRound()
	}
	budget := raftgroup.Budget{Campaigns: w.cfg.Limits.Campaigns, Wakes: w.cfg.Limits.Wakes}
	for _, r := range w.replicas {
		r.tick(&budget)
	}
}
