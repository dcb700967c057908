package console

import placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"

// loadRows is the number of rows in each table of the load page.
const loadRows = 10

type loadData struct {
	Loads             *result[*placementv1.LoadsResponse]
	Clients, Prefixes *result[*placementv1.GetUsageResponse]
	// History is nil for a tenant.
	History *history
}

func (v *visit) load() {
	usage := func(scope placementv1.QuotaScope) *result[*placementv1.GetUsageResponse] {
		return fetch[*placementv1.GetUsageResponse](v, placementv1.PlacementService_GetUsage_FullMethodName,
			&placementv1.GetUsageRequest{Scope: scope, Limit: loadRows, RejectedFirst: true})
	}
	d := loadData{
		Loads:    v.fetchLoads(loadRows),
		Clients:  usage(placementv1.QuotaScope_QUOTA_SCOPE_CLIENT),
		Prefixes: usage(placementv1.QuotaScope_QUOTA_SCOPE_PREFIX),
	}
	if v.seesCluster() {
		d.History = v.fetchHistory(&placementv1.GetHistoryRequest{WithHeatMap: true})
	}
	v.render(page{Template: "load", Section: "load", Title: "Load", Data: d})
}

func (v *visit) fetchLoads(names uint32) *result[*placementv1.LoadsResponse] {
	return fetch[*placementv1.LoadsResponse](v, placementv1.PlacementService_Loads_FullMethodName,
		&placementv1.LoadsRequest{Names: names})
}
