package nodestatus

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/member"
	"github.com/mortise-lock/mortise/node/internal/nodeservice"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/stopwait"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/internal/workerpool"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
)

// Reporter describes the node. Its exported fields must be set before its first use. It is safe for concurrent
// use.
type Reporter struct {
	Proc     *process.Process
	Storage  *storage.Dir
	Maps     *storage.Maps
	Crashes  *storage.Crashes
	Peers    *directory.Directory
	Refusals *directory.Refusals
	Leaders  *workerpool.Leaders
	Gateways *nodeservice.Service
	Stop     *stopwait.Waiter
	Member   func() *member.Member
	Vitals   Vitals

	losses      lossLog
	adminLosses lossLog
	statusReads statusReads
}

// Vitals has the measurements of the node and of its links.
type Vitals interface {
	// AddStatus adds them to the node's status.
	AddStatus(*placementv1.NodeStatus)
	// Delay returns the typical time that the node adds to a request.
	Delay() time.Duration
	// CPUTime returns the total CPU time of the process.
	CPUTime() time.Duration
}

// Unready returns the reason why the node is not ready, or "". It does not block.
func (sr *Reporter) Unready() string {
	if cause := sr.Condition().Ineligible(); cause != "" {
		return cause
	}
	if c := sr.Stop.Result(); c != nil && c.Reason != "" {
		return "the node waits to stop, because " + c.Reason
	}
	// A gateway also serves the shards of other nodes, and has its own readiness.
	hosted, withLeader, _ := sr.Leaders.Counts()
	if hosted > 0 && withLeader == 0 && sr.Proc.Config.GatewayAddress == "" {
		return "the lock shards with a replica on this node have no leader"
	}
	// Until the lost replicas are rebuilt, stopping another node can cost a quorum. Orchestrators wait for readiness.
	mb := sr.Member()
	for _, o := range sr.Maps.Get().GetNodes() {
		if mb != nil && o.ReplacedBy == uint64(mb.Node) {
			return "the replicas of the lost node " + o.Name + " are being rebuilt"
		}
	}
	return ""
}

// unreliable returns a reason that degrades the cluster's health, or "". Unready omits these reasons, because a rolling
// restart that repairs the node must not wait for them.
func (sr *Reporter) unreliable() string {
	if crashes := sr.Crashes.Count(); crashes >= load.LoopRestarts {
		return fmt.Sprintf("it has crashed %d times without running for %.0f s", crashes, load.StableRun.Seconds())
	}
	if sr.Proc.CertificateExpired() {
		return "its certificate has expired"
	}
	return ""
}

// Condition returns the facts that decide whether the node may host replicas.
func (sr *Reporter) Condition() lifecycle.Condition {
	mb, m := sr.Member(), sr.Maps.Get()
	c := lifecycle.Condition{Failed: sr.Proc.Failed.Load(), Draining: sr.Proc.Draining.Load(),
		Absent:  mb != nil && placement.AbsentNode(m, uint64(mb.Node)) != nil,
		Removed: mb != nil && m != nil && placement.KnownNode(m, uint64(mb.Node)) == nil}
	if mb == nil {
		c.NoCluster = sr.Proc.WhyNoCluster()
	}
	if s := sr.Proc.DiskStall.Load(); s != nil {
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

// Status returns the status of the node and its replicas, as of some time during the call.
func (sr *Reporter) Status() *placementv1.NodeStatus {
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

func (sr *Reporter) readStatus() *placementv1.NodeStatus {
	st := sr.Storage.Log.Stats()
	s := &placementv1.NodeStatus{
		Reachable: true, Version: sr.Proc.Config.Version, UptimeMs: sr.Proc.UptimeMS(), Pid: uint64(os.Getpid()),
		FsyncP50Us: uint64(st.P50 / time.Microsecond), FsyncP99Us: uint64(st.P99 / time.Microsecond),
		DiskBytes: st.DiskUsage, LowOnSpace: sr.Storage.Log.LowOnSpace(), NotReady: sr.Unready(),
		Certificates: sr.Proc.Config.Certificates(), MaxClusterVersion: placement.MaxClusterVersion,
	}
	sr.Vitals.AddStatus(s)
	s.FullResources, s.Resources = sr.Proc.Config.Monitor.FullResources(), sr.Proc.Config.Monitor.Resources()
	s.Quarantine = sr.Storage.SetAside.Load()
	s.DiskFreeBytes, _ = sr.Storage.Log.DiskFree() // 0 if unknown
	if s.NotReady == "" && sr.Proc.Config.Unready != nil {
		s.NotReady = sr.Proc.Config.Unready()
	}
	mb := sr.Member()
	if mb == nil {
		return s
	}
	s.Stopping, s.Leaving = sr.Stop.Stopping(), sr.Stop.Leaving() || sr.Condition().Ineligible() != ""
	if !s.Stopping { // the reason of a stopping node is what it waits for
		s.NotReady = cmp.Or(s.NotReady, sr.unreliable())
	}
	s.Node, s.Refusals = uint64(mb.Node), sr.Refusals.List()
	s.Process, s.WriteError = sr.Proc.Config.Process(), sr.Storage.Snapshots.WriteError()
	s.GossipAddress, s.Forks = sr.Peers.Gossip.Addr(), sr.Peers.Forks()
	lastLeaders := sr.Peers.LastLeaders.UnixMS()
	a := new(placementv1.NodeActivity)
	a.Losses, a.RecentLosses = sr.losses.report(time.Now())
	a.AdminLosses, a.RecentAdminLosses = sr.adminLosses.report(time.Now())
	s.Activity = a
	sr.Gateways.AddStatus(s)
	for _, l := range mb.Workers.Loops {
		l.Call(func(w *worker.Worker) {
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
					Acquires: x.Acquires, Failovers: uint32(x.Failovers),
				}
				rep.NextToken = uint64(x.NextToken)
				if x.Leader == 0 {
					rep.LastLeaderUnixMs = lastLeaders[rep.Shard]
				}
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

// LoadReport returns the node's report for the placement driver. The node must belong to a cluster.
func (sr *Reporter) LoadReport() *nodev1.LoadResponse {
	mb := sr.Member()
	r := &nodev1.LoadResponse{
		Node: uint64(mb.Node), Process: sr.Proc.ID, ClockUs: uint64(sr.Proc.Uptime().Microseconds()),
		MapGeneration: sr.Maps.Get().GetGeneration(), NotReady: sr.Condition().Ineligible(),
		LowOnMemory: sr.Proc.Config.Memory().GetPressure() != 0,
		CpuUs:       uint64(sr.Vitals.CPUTime().Microseconds()), Cores: sr.Proc.Config.Cores(),
	}
	if c := sr.Stop.Result(); c != nil {
		r.NotReady, r.AwaitedNodes = cmp.Or(r.NotReady, "the node waits to stop"), c.Awaited
	}
	if sr.Stop.Leaving() {
		r.Impairment = uint32(load.Stopping)
	}
	sr.Gateways.AddLoad(r)
	for _, l := range mb.Workers.Loops {
		l.AddLoad(r)
	}
	return r
}
