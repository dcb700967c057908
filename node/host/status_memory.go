package host

import (
	"cmp"
	"context"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/node/internal/member"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// memoryInterval is the time between two checks of the memory pressure.
	memoryInterval = 200 * time.Millisecond
	// memoryReportInterval is the time between two reports with the same content.
	memoryReportInterval = time.Second
	// memoryReportLifetime ends the rejections for a node that has recovered, stopped or become unreachable.
	memoryReportLifetime = 5 * time.Second
	// maxNamedClients bounds MemoryStatus.largest_clients.
	maxNamedClients = 5
)

// memoryWatch collects the reports of the nodes under memory pressure, including this one.
type memoryWatch struct {
	// The last report of this node. Only checkMemory uses these.
	reported   *nodev1.ReportMemoryRequest
	reportedAt time.Time

	mu      sync.Mutex
	reports map[worker.NodeID]memoryReport
}

type memoryReport struct {
	worker.MemoryShortage
	expires time.Time
}

func (w *memoryWatch) record(q *nodev1.ReportMemoryRequest) {
	r := memoryReport{
		worker.MemoryShortage{Critical: q.Critical, Accounts: q.Accounts}, time.Now().Add(memoryReportLifetime),
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.reports == nil {
		w.reports = map[worker.NodeID]memoryReport{}
	}
	w.reports[worker.NodeID(q.Node)] = r
}

// shortages drops the expired reports and returns a copy of the others.
func (w *memoryWatch) shortages() map[worker.NodeID]worker.MemoryShortage {
	w.mu.Lock()
	defer w.mu.Unlock()
	current := map[worker.NodeID]worker.MemoryShortage{}
	for node, r := range w.reports {
		if time.Now().After(r.expires) {
			delete(w.reports, node)
		} else {
			current[node] = r.MemoryShortage
		}
	}
	return current
}

// checkMemory reports this node's memory pressure, if any, and passes all nodes' reports to the workers.
func (n *Node) checkMemory() {
	if own, mb := n.proc.Config.Memory(), n.member.Load(); own.GetPressure() != 0 && mb != nil {
		n.reportMemory(mb, own)
	}
	n.lowOnMemory.Store(new(n.memory.shortages()))
}

// reportMemory tells all nodes which clients to reject. It also trims the state machines, which otherwise keep the
// memory of released locks for reuse, so that the pressure ends with its cause.
func (n *Node) reportMemory(mb *member.Member, own *placementv1.MemoryStatus) {
	bytes := map[shard.Account]int64{}
	for _, l := range mb.Workers.Loops {
		l.Call(func(w *worker.Worker) {
			w.Trim()
			w.AddBytes(bytes)
		})
	}
	q := &nodev1.ReportMemoryRequest{
		ClusterId: mb.ClusterID, Node: uint64(mb.Node), Accounts: worker.LargestAccounts(bytes, own.FreeBytes),
		Critical: own.Pressure == placementv1.MemoryPressure_MEMORY_PRESSURE_CRITICAL,
	}
	if proto.Equal(q, n.memory.reported) && time.Since(n.memory.reportedAt) < memoryReportInterval {
		return
	}
	n.memory.reported, n.memory.reportedAt = q, time.Now()
	n.memory.record(q)
	for _, p := range n.maps.Get().GetNodes() {
		if p.Id != q.Node {
			n.proc.Work.Go(func() {
				ctx, cancel := context.WithTimeout(n.proc.Ctx, memoryReportLifetime)
				defer cancel()
				_, _ = nodev1.NewPeerServiceClient(n.peers.Conn(p)).ReportMemory(ctx, q) // the next report is the retry
			})
		}
	}
}

// ReportMemory implements PeerService.
func (s peerServer) ReportMemory(
	_ context.Context, q *nodev1.ReportMemoryRequest,
) (*nodev1.ReportMemoryResponse, error) {
	if _, err := s.Authorize(q.ClusterId); err != nil {
		return nil, err
	}
	s.n.memory.record(q)
	return &nodev1.ReportMemoryResponse{}, nil
}

// memoryStatus returns the process's memory use, with the names of the clients that are rejected because of it.
func (n *Node) memoryStatus() *placementv1.MemoryStatus {
	s, mb := proto.CloneOf(n.proc.Config.Memory()), n.member.Load()
	if s.GetPressure() == 0 || mb == nil {
		return s
	}
	account := func(identity string) string { return shard.Account{Owner: shard.OwnerOf(identity)}.String() }
	names := map[string]string{account(policy.SuperuserName): policy.SuperuserName}
	for _, id := range n.maps.Get().GetSettings().GetPolicy().GetIdentities() {
		names[account(id.Name)] = id.Name
	}
	accounts := n.memory.shortages()[mb.Node].Accounts
	for _, a := range accounts[:min(len(accounts), maxNamedClients)] {
		s.LargestClients = append(s.LargestClients, cmp.Or(names[a], a))
	}
	return s
}
