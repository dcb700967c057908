package console

import (
	"cmp"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

type statusResult = result[*placementv1.ClusterStatusResponse]

// startStatus sets v.status. The call is not among v.calls, so that an unresponsive node does not delay the page's
// other calls. For a tenant it is made only if the page asks for it, and is then denied.
func (v *visit) startStatus() {
	read := func() *statusResult {
		return fetchNow[*placementv1.ClusterStatusResponse](v,
			placementv1.PlacementService_ClusterStatus_FullMethodName, &placementv1.ClusterStatusRequest{})
	}
	if !v.seesCluster() {
		v.status = read
		return
	}
	var st *statusResult
	done := make(chan struct{})
	go func() {
		defer close(done)
		st = read()
	}()
	v.status = func() *statusResult {
		<-done
		return st
	}
}

// banner states the cluster's health at the top of every page.
type banner struct {
	// Level is as in nodeCard.
	Level, Title, Detail string
	LocksUnavailable     bool
}

func outageBanner(total bool, detail string) *banner {
	b := &banner{Level: "critical", Title: "Some locks are unavailable", Detail: detail, LocksUnavailable: true}
	if total {
		b.Title = "All strict locks are unavailable"
	}
	return b
}

// banner returns the most severe problem, or nil. A tenant gets a fixed text, because the reason can name nodes.
func (v *visit) banner() *banner {
	st := new(statusResult)
	if v.seesCluster() {
		st = v.status()
	}
	h, unready := st.Value.GetHealth(), v.cfg.Unready()
	available, unavailable := countLockShards(st.Value)
	switch {
	case unavailable > 0:
		return outageBanner(available == 0, h.Summary)
	case unready != "" && !v.seesCluster():
		return outageBanner(!v.cfg.ReachesLeader(), "this gateway is not ready")
	case unready != "" && h == nil:
		return outageBanner(!v.cfg.ReachesLeader(), unready)
	case unready != "":
		return &banner{Level: "critical", Title: "This gateway is not ready", Detail: unready}
	case st.Problem != nil:
		detail := cmp.Or(st.Problem.Detail, "waiting for the nodes")
		return &banner{Level: "warning", Title: "The cluster's health is unknown", Detail: detail}
	case h.GetState() == placementv1.HealthState_HEALTH_STATE_UNAVAILABLE:
		return &banner{Level: "critical", Title: "The meta shard is unavailable", Detail: h.Summary}
	case h.GetState() == placementv1.HealthState_HEALTH_STATE_DEGRADED:
		return &banner{Level: "warning", Title: "The cluster is degraded", Detail: h.Summary}
	}
	return nil
}

func isAvailable(h *placementv1.ShardHealth) bool {
	return h.State < placementv1.ShardState_SHARD_STATE_NO_QUORUM
}

// countLockShards counts the shards that own names. st may be nil.
func countLockShards(st *placementv1.ClusterStatusResponse) (available, unavailable int) {
	for i, h := range st.GetShards() {
		switch {
		case len(st.Map.Shards[i].Owns) == 0:
		case isAvailable(h):
			available++
		default:
			unavailable++
		}
	}
	return available, unavailable
}

// CountsAreKnown reports whether the region's totals of holds and waits cover all of its shards.
func (r region) CountsAreKnown() bool {
	return !slices.ContainsFunc(r.Shards, func(s shardRow) bool { return !isAvailable(s.Health) })
}
