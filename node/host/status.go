package host

import (
	"cmp"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// statusReporter describes the node. Its exported fields must be set before its first use. It is safe for concurrent
// use.
type statusReporter struct {
	proc     *process
	storage  *storage
	maps     *mapStore
	peers    *peerDirectory
	refusals *refusals
	leaders  *leaderTable
	gateways *nodeService
	stop     *stopState
	member   func() *member
	vitals   Vitals

	losses      lossLog
	statusReads statusReads
}

// Vitals has the measurements of the node and of its links.
type Vitals interface {
	// AddStatus adds them to the node's status.
	AddStatus(*placementv1.NodeStatus)
	// Delay returns the typical time that the node adds to a request.
	Delay() time.Duration
}

// Unready returns the reason why the node is not ready, or "". It does not block.
func (sr *statusReporter) Unready() string {
	if cause := sr.condition().Ineligible(); cause != "" {
		return cause
	}
	if c := sr.stop.result(); c != nil && c.Reason != "" {
		return "the node waits to stop, because " + c.Reason
	}
	// A gateway also serves the shards of other nodes, and has its own readiness.
	if hosted, withLeader, _ := sr.leaders.counts(); hosted > 0 && withLeader == 0 && sr.proc.cfg.GatewayAddress == "" {
		return "the lock shards with a replica on this node have no leader"
	}
	// Until the lost replicas are rebuilt, stopping another node can cost a quorum. Orchestrators wait for readiness.
	mb := sr.member()
	for _, o := range sr.maps.get().GetNodes() {
		if mb != nil && o.ReplacedBy == uint64(mb.node) {
			return "the replicas of the lost node " + o.Name + " are being rebuilt"
		}
	}
	return ""
}

// condition returns the facts that decide whether the node may host replicas.
func (sr *statusReporter) condition() lifecycle.Condition {
	mb, m := sr.member(), sr.maps.get()
	c := lifecycle.Condition{Failed: sr.proc.failed.Load(), Draining: sr.proc.draining.Load(),
		Removed: mb != nil && m != nil && placement.NodeByID(m, uint64(mb.node)) == nil}
	if mb == nil {
		c.NoCluster = sr.proc.whyNoCluster()
	}
	if s := sr.proc.diskStall.Load(); s != nil {
		c.DiskStall = s.String()
	}
	return c
}

// statusReads lets concurrent callers share one reading of the status, which interrupts every worker.
type statusReads struct {
	started atomic.Uint64
	mu      sync.Mutex
	last    *placementv1.NodeStatus
}

// status returns the status of the node and its replicas, as of some time during the call.
func (sr *statusReporter) status() *placementv1.NodeStatus {
	r := &sr.statusReads
	arrived := r.started.Load()
	r.mu.Lock()
	if r.started.CompareAndSwap(arrived, arrived+1) {
		r.last = sr.readStatus()
	}
	s := r.last
	r.mu.Unlock()
	return proto.CloneOf(s)
}

func (sr *statusReporter) readStatus() *placementv1.NodeStatus {
	st := sr.storage.log.Stats()
	s := &placementv1.NodeStatus{
		Reachable: true, Version: sr.proc.cfg.Version, UptimeMs: sr.proc.uptimeMS(), Pid: uint64(os.Getpid()),
		FsyncP50Us: uint64(st.P50 / time.Microsecond), FsyncP99Us: uint64(st.P99 / time.Microsecond),
		DiskBytes: st.DiskUsage, LowOnSpace: sr.storage.log.LowOnSpace(), NotReady: sr.Unready(),
		Certificates: sr.proc.cfg.Certificates(), MaxClusterVersion: placement.MaxClusterVersion,
	}
	sr.vitals.AddStatus(s)
	s.FullResources, s.Resources = sr.proc.cfg.Monitor.FullResources(), sr.proc.cfg.Monitor.Resources()
	s.Quarantine = sr.storage.setAside.Load()
	s.DiskFreeBytes, _ = sr.storage.log.DiskFree() // 0 if unknown
	if s.NotReady == "" && sr.proc.cfg.Unready != nil {
		s.NotReady = sr.proc.cfg.Unready()
	}
	mb := sr.member()
	if mb == nil {
		return s
	}
	s.Stopping, s.Leaving = sr.stop.stopping(), sr.stop.Leaving() || sr.condition().Ineligible() != ""
	s.Node, s.Refusals = uint64(mb.node), sr.refusals.list()
	s.Process, s.WriteError = sr.proc.cfg.Process(), sr.storage.snapshots.writeError()
	s.GossipAddress = sr.peers.gossip.Addr()
	a := new(placementv1.NodeActivity)
	a.Losses, a.RecentLosses = sr.losses.report(time.Now())
	s.Activity = a
	sr.gateways.addStatus(s)
	for _, l := range mb.workers.loops {
		l.call(func(w *worker.Worker) {
			c := w.Counters()
			a.Acquires, a.Queued = a.Acquires+c.Acquires, a.Queued+c.Waits
			a.HoldsExpired, a.HoldsForced = a.HoldsExpired+c.HoldsExpired, a.HoldsForced+c.HoldsForced
			for _, id := range w.Shards() {
				x, ok := w.Status(id)
				if !ok {
					continue
				}
				rep := &placementv1.ReplicaStatus{
					Shard: uint32(id), Replica: x.Replica, Role: x.Role, Term: x.Term,
					LeaderNode: uint64(x.Leader), LeaderlessMs: uint64(x.LeaderlessMS),
					CommitIndex: x.Commit, AppliedIndex: x.Applied,
					FirstIndex: x.FirstIndex, LastIndex: x.LastIndex, LastTerm: x.LastTerm,
					Holds: uint64(x.Holds), Waits: uint64(x.Waits), Registrations: uint64(x.Sessions),
					Acquires: x.Acquires,
				}
				rep.NextToken = uint64(x.NextToken)
				rep.PastCommitIndex, rep.Voters = x.PastCommit, voterProgress(w.Members(id))
				s.Replicas = append(s.Replicas, rep)
			}
		})
	}
	slices.SortFunc(s.Replicas, func(a, b *placementv1.ReplicaStatus) int { return cmp.Compare(a.Shard, b.Shard) })
	return s
}

// voterProgress converts the voters among members to their wire form.
func voterProgress(members []worker.Member) (voters []*placementv1.VoterProgress) {
	for _, m := range members {
		if m.Voter {
			voters = append(voters, &placementv1.VoterProgress{Replica: m.Replica, Node: uint64(m.Node),
				Active: m.Active, Replicating: m.Replicating})
		}
	}
	return voters
}

// loadReport returns the node's report for the placement driver. The node must belong to a cluster.
func (sr *statusReporter) loadReport() *nodev1.LoadResponse {
	mb := sr.member()
	r := &nodev1.LoadResponse{
		Node: uint64(mb.node), Process: sr.proc.id, ClockUs: uint64(sr.proc.uptime().Microseconds()),
		MapGeneration: sr.maps.get().GetGeneration(), NotReady: sr.condition().Ineligible(),
		LowOnMemory: sr.proc.cfg.Memory().GetPressure() != 0,
	}
	if c := sr.stop.result(); c != nil {
		r.NotReady, r.AwaitedNodes = cmp.Or(r.NotReady, "the node waits to stop"), c.Awaited
	}
	if sr.stop.Leaving() {
		r.Impairment = uint32(load.Stopping)
	}
	sr.gateways.addLoad(r)
	for _, l := range mb.workers.loops {
		l.call(func(w *worker.Worker) { w.AddLoad(r) })
	}
	return r
}
