package console

import (
	"cmp"
	"slices"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

type topologyData struct {
	Status    *statusResult
	Placement *result[*placementv1.PlacementStatusResponse]
	Pins      *result[*placementv1.ListPinsResponse]
	Regions   []region
	Gateways  []gatewayRow
	// Events is newest first.
	Events []*placementv1.PlacementEvent
}

// Goal evaluates the survival goal of a pin.
func (d topologyData) Goal(pin *placementv1.Pin) health.Goal {
	return health.GoalOf(d.Status.Value, pin)
}

// ShardsOf returns the shards that own names of a pin.
func (d topologyData) ShardsOf(pin *placementv1.Pin) (ids []uint32) {
	m := d.Status.Value.GetMap()
	names, pinned := placement.PinnedNames(m, pin.Prefix)
	for _, s := range m.GetShards() {
		if pinned && slices.ContainsFunc(placement.Selectors(s), names.Overlaps) {
			ids = append(ids, s.Id)
		}
	}
	return ids
}

type region struct {
	Health *placementv1.Health
	Zones  []zone
	// Shards has the lock shards with this home region, the least healthy first.
	Shards []shardRow
}

type zone struct {
	Name string
	// Nodes has the nodes that need attention first.
	Nodes []nodeCard
}

type nodeCard struct {
	Node   *placementv1.Node
	Status *placementv1.NodeStatus
	// State summarizes the node, and Note gives the details. Level is "ok", "warning" or "critical".
	State, Level, Note string
	Leaders            int
	// Load is nil if it is unknown.
	Load *placementv1.Rates
}

func (v *visit) topology() {
	d := topologyData{
		Placement: fetch[*placementv1.PlacementStatusResponse](v,
			placementv1.PlacementService_PlacementStatus_FullMethodName,
			&placementv1.PlacementStatusRequest{ExplainLeaders: true}),
		Pins: fetch[*placementv1.ListPinsResponse](v,
			placementv1.PlacementService_ListPins_FullMethodName, &placementv1.ListPinsRequest{}),
	}
	loads := v.fetchLoads(1)
	v.calls.Wait()
	d.Status = v.status()
	d.Regions, d.Gateways = regions(d.Status.Value, loads.Value), gatewayRows(d.Status.Value)
	d.Events = d.Placement.Value.GetEvents()
	slices.Reverse(d.Events)
	v.render(page{Template: "topology", Section: "topology", Title: "Topology", Data: d})
}

// regions groups the nodes and the lock shards. Either argument may be nil.
func regions(st *placementv1.ClusterStatusResponse, loads *placementv1.LoadsResponse) (out []region) {
	cards, shards := nodeCards(st, loads), shardRows(st, loads)
	for _, h := range st.GetRegions() {
		r := region{Health: h}
		for _, c := range cards {
			if c.Node.Region != h.Region {
				continue
			}
			if len(r.Zones) == 0 || r.Zones[len(r.Zones)-1].Name != c.Node.Zone {
				r.Zones = append(r.Zones, zone{Name: c.Node.Zone})
			}
			z := &r.Zones[len(r.Zones)-1]
			z.Nodes = append(z.Nodes, c)
		}
		for _, s := range shards {
			if s.Shard.Id != 0 && s.Shard.Region == h.Region {
				r.Shards = append(r.Shards, s)
			}
		}
		out = append(out, r)
	}
	return out
}

// levels lists the values of nodeCard.Level, the most severe first.
var levels = []string{"critical", "warning", "ok"}

// nodeCards returns the nodes by zone, and within a zone by severity.
func nodeCards(st *placementv1.ClusterStatusResponse, loads *placementv1.LoadsResponse) (cards []nodeCard) {
	if st.GetMap() == nil {
		return nil
	}
	leaders, rates := map[uint64]int{}, map[uint64]*placementv1.Rates{}
	for _, s := range st.GetShards() {
		leaders[s.LeaderNode]++
	}
	for _, l := range loads.GetNodes() {
		if l.Reporting {
			rates[l.Node] = l.Recent
		}
	}
	cluster := health.NewCluster(st.Map, st.Nodes)
	for _, s := range st.GetNodes() {
		c := nodeCard{
			Node: placement.NodeByID(st.Map, s.Node), Status: s, Leaders: leaders[s.Node], Load: rates[s.Node],
		}
		if c.Node == nil {
			continue
		}
		verdict := cluster.Judge(c.Node)
		c.State = verdict.State
		switch c.State {
		case health.Up:
			c.Level = "ok"
		case health.Down:
			c.Level, c.Note = "critical", "It cannot be reached: "+cmp.Or(s.Error, "no response")+"."
		case health.Full:
			c.Level, c.Note = "critical", "Its disk is nearly full."
		default:
			c.Level, c.Note = "warning", verdict.NotReady
		}
		cards = append(cards, c)
	}
	slices.SortStableFunc(cards, func(a, b nodeCard) int {
		return cmp.Or(cmp.Compare(a.Node.Zone, b.Node.Zone),
			cmp.Compare(slices.Index(levels, a.Level), slices.Index(levels, b.Level)))
	})
	return cards
}

type planData struct {
	*result[*placementv1.PlanBalanceResponse]
	Map *placementv1.Map
}

// plan is not refreshed, because each plan evicts an older one that an admin may want to apply.
func (v *visit) plan() {
	m := fetch[*placementv1.GetMapResponse](v, placementv1.PlacementService_GetMap_FullMethodName,
		&placementv1.GetMapRequest{})
	d := planData{result: fetch[*placementv1.PlanBalanceResponse](v,
		placementv1.PlacementService_PlanBalance_FullMethodName, &placementv1.PlanBalanceRequest{})}
	v.calls.Wait()
	d.Map = m.Value.GetMap()
	v.render(page{Template: "plan", Section: "topology", Title: "Balancer plan", Static: true, Data: d})
}
