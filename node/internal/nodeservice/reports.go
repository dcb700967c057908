package nodeservice

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement/load"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	// gatewayRetention is how long a gateway is listed after its last report.
	gatewayRetention = 5 * time.Minute
	// fastNamesRetention lets a gateway's fast names outlast two lost reports.
	fastNamesRetention = 7 * time.Second
	maxGatewayReports  = 4096
)

// gatewayReports holds the last report that each gateway has sent to this node. It is safe for concurrent use.
type gatewayReports struct {
	mu      sync.Mutex
	reports map[gatewayKey]gatewayReport
}

// gatewayKey identifies a gateway across restarts.
type gatewayKey struct{ name, host, address string }

func keyOf(g *placementv1.GatewayStatus) gatewayKey { return gatewayKey{g.Name, g.Host, g.Address} }

type gatewayReport struct {
	*nodev1.ReportGatewayRequest
	received time.Time
}

// ReportGateway implements NodeService.
func (ns *Service) ReportGateway(
	_ context.Context, q *nodev1.ReportGatewayRequest,
) (*nodev1.ReportGatewayResponse, error) {
	if mb := ns.member(); mb == nil || mb.ClusterID != q.ClusterId || q.Status == nil {
		return nil, status.Errorf(codes.FailedPrecondition, "this node takes no reports for cluster %q", q.ClusterId)
	}
	q.Status.ClockOffsetMs = q.UnixMs - ns.proc.Config.Wall().UnixMilli()
	r := &ns.reports
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.reports == nil {
		r.reports = map[gatewayKey]gatewayReport{}
	}
	if _, known := r.reports[keyOf(q.Status)]; !known {
		r.expire()
		if len(r.reports) == maxGatewayReports {
			return nil, status.Errorf(codes.ResourceExhausted, "this node lists at most %d gateways", maxGatewayReports)
		}
	}
	r.reports[keyOf(q.Status)] = gatewayReport{q, time.Now()}
	return &nodev1.ReportGatewayResponse{}, nil
}

// expire requires mu.
func (r *gatewayReports) expire() {
	maps.DeleteFunc(r.reports, func(_ gatewayKey, x gatewayReport) bool {
		return time.Since(x.received) > gatewayRetention
	})
}

// list returns copies of the reports, with their age.
func (r *gatewayReports) list(node uint64) (all []*placementv1.GatewayStatus) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire()
	for _, x := range r.reports {
		g := proto.CloneOf(x.Status)
		g.ReportedTo, g.AgeMs = node, uint64(time.Since(x.received).Milliseconds())
		all = append(all, g)
	}
	return all
}

// fastNames returns the sum of the hottest fast locks in the recent reports.
func (r *gatewayReports) fastNames() *nodev1.FastNames {
	var recent []*nodev1.FastNames
	r.mu.Lock()
	for _, x := range r.reports {
		if time.Since(x.received) < fastNamesRetention {
			recent = append(recent, x.FastNames)
		}
	}
	r.mu.Unlock()
	return load.SumFastNames(recent, load.MaxHotNames)
}

// TakeGateways removes the gateways' reports from the statuses, and returns the newest of each that has not shut down.
func TakeGateways(nodes []*placementv1.NodeStatus) []*placementv1.GatewayStatus {
	newest := map[gatewayKey]*placementv1.GatewayStatus{}
	for _, n := range nodes {
		for _, g := range n.Gateways {
			if known := newest[keyOf(g)]; known == nil || g.AgeMs < known.AgeMs {
				newest[keyOf(g)] = g
			}
		}
		n.Gateways = nil
	}
	maps.DeleteFunc(newest, func(_ gatewayKey, g *placementv1.GatewayStatus) bool { return g.Stopped })
	return slices.SortedFunc(maps.Values(newest), func(a, b *placementv1.GatewayStatus) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Host, b.Host), cmp.Compare(a.Address, b.Address))
	})
}
