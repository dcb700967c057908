package nodeservice

import (
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/scrape"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/placement"
)

// AddStatus adds what the gateways have reported to the node's status, whose Node and Activity must be set.
func (ns *Service) AddStatus(s *placementv1.NodeStatus) {
	s.Gateways, s.OutdatedGateways = ns.reports.list(s.Node), ns.outdatedGateways()
	s.Activity.LatencyBuckets = ns.callers.latencyBuckets()
}

// AddLoad adds what the gateways have reported to the node's load report.
func (ns *Service) AddLoad(r *nodev1.LoadResponse) {
	r.Rtts, r.FastNames = ns.regionRTTs(), ns.reports.fastNames()
	r.Callers, r.CallersWindowMs = ns.callers.report(ns.proc.Uptime())
}

// Export adds the metrics of the gateways' streams.
func (ns *Service) Export(m scrape.Metrics) {
	acquires := m.Labeled("acquires_total",
		"Acquires granted without waiting, by the region of the caller's gateway.", "caller_region")
	for region, count := range ns.callers.totals() {
		acquires(count, region)
	}
	m.Add("gateway_streams", "Connected gateways.", ns.streamCount())
	m.Add("slow_gateways_total", "Gateways disconnected because their outbox overflowed.", ns.slowGateways.Load())
}

func (ns *Service) streamCount() int {
	ns.mu.RLock()
	defer ns.mu.RUnlock()
	return len(ns.streams)
}

// outdatedGateways returns the connected gateways that do not support this build's newest cluster version.
func (ns *Service) outdatedGateways() (outdated []*placementv1.GatewayVersion) {
	ns.mu.RLock()
	defer ns.mu.RUnlock()
	for _, s := range ns.streams {
		if v := s.version.Load(); v != nil && v.MaxClusterVersion < placement.MaxClusterVersion {
			outdated = append(outdated, v)
		}
	}
	return outdated
}

// SampleOutboxes returns the usage of each stream's outbox.
func (ns *Service) SampleOutboxes() (samples []share.Sample) {
	ns.mu.RLock()
	defer ns.mu.RUnlock()
	for _, s := range ns.streams {
		s.mu.Lock()
		samples = append(samples, s.outbox.Sample())
		s.mu.Unlock()
	}
	return samples
}

// regionRTTs returns, for each region, the minimum RTT to its connected gateways.
func (ns *Service) regionRTTs() (list []*nodev1.RegionRTT) {
	ns.mu.RLock()
	defer ns.mu.RUnlock()
	rtts := make(map[string]time.Duration)
	for _, s := range ns.streams {
		s.mu.Lock()
		region, rtt := s.region, s.rtt
		s.mu.Unlock()
		if known := rtts[region]; region != "" && rtt > 0 && (known == 0 || rtt < known) {
			rtts[region] = rtt
		}
	}
	for _, region := range slices.Sorted(maps.Keys(rtts)) {
		list = append(list, &nodev1.RegionRTT{Region: region, RttUs: uint64(rtts[region].Microseconds())})
	}
	return list
}
