package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
)

func newCluster(a app) *cobra.Command {
	return cli.Group("cluster", "Check, upgrade and export the cluster", "admin", `
		mortise cluster status
		mortise cluster diagnose                     # the cause of a problem, and its remedy`,
		newClusterStatus(a), newClusterDiagnose(a), newClusterVerify(a), newClusterUpgrade(a), newClusterExport(a),
		newClusterRename(a))
}

func newClusterStatus(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "Show the state of the cluster, its nodes and its balancer",
		Long: cli.Example(`
			mortise cluster status
			mortise cluster status --wait 5m             # between the steps of a rolling restart`) +
			`Reports the cluster's health. In JSON, state is one of:

  healthy      every node is ready and every replica is up to date
  degraded     all locks are served, but a node is down, not ready or full, a link
               is down or has been late in the last 30s, or a shard lacks
               redundancy or has a lagging replica
  unavailable  the meta shard or a shard with locks has no leader or no quorum

A healthy cluster can have work left, such as an unfinalized upgrade or a setting
that differs between servers. Those findings are listed, but --wait ignores them,
because a rolling restart passes through such states. Only 'mortise cluster diagnose'
also checks the clients' traffic.

Unavailable exits with 69; degraded with 0, or after --wait with 3. Holds and waiters
are counted only in shards with a leader; shards_without_leader lists the others.
shards_without_quorum lists those with a leader but no quorum of up-to-date
replicas.

--wait also waits until a node that has just started has answered its peers in time
for 5s, and exits with 3 if it has not.

Pins with the survival goal region are listed, with whether it is met now. A pending
migration does not change the state either.

Regions and nodes are shown as seen from the queried gateway. Those that appear down
may only be cut off from it; 'mortise cluster diagnose' names the cause.

` + nodeColumns + `
Loads, the balancer and running operators need a leader of the meta shard.
` + cli.ExitCodes(3, 69),
	}
	a.WaitFlag(c, "the cluster is healthy")
	only := a.regionFlag(c, "list only the nodes of this region")
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		var st *placementv1.ClusterStatusResponse
		_, err := a.Wait(ctx, func() (pending string, err error) {
			if st, err = a.ClusterStatus(ctx); err != nil {
				return cli.PendingIf(cli.Is(err, cli.Unreachable), err)
			} else if !isHealthy(st) {
				return st.Health.Summary, nil
			}
			return cmp.Or(untestedLinks(st), health.StartingGateway(st)), nil
		})
		if err == nil {
			err = only.check(st.Map)
		}
		if err != nil {
			return err
		}
		const next = "mortise cluster diagnose"
		switch h, err := st.Health, a.printStatus(ctx, st, only); {
		case err != nil:
			return err
		case h.State == placementv1.HealthState_HEALTH_STATE_UNAVAILABLE:
			return cli.Errorf(cli.Unreachable, next, "%d of %d shards are unavailable",
				len(h.ShardsWithoutLeader)+len(h.ShardsWithoutQuorum), h.Shards)
		case a.Waits() && !isHealthy(st):
			return cli.Errorf(cli.Degraded, next, "the cluster is still degraded after %v", a.WaitLimit())
		case a.Waits() && untestedLinks(st) != "":
			return cli.Errorf(cli.Degraded, next, "after %v, %s", a.WaitLimit(), untestedLinks(st))
		}
		return nil
	})
}

func isHealthy(st *placementv1.ClusterStatusResponse) bool {
	return st.Health.State == placementv1.HealthState_HEALTH_STATE_HEALTHY
}

// leftToDo returns the continuation of the summary, and the lines that list the findings. The summary of a cluster
// that is not healthy already names its problems.
func leftToDo(st *placementv1.ClusterStatusResponse, found []finding) (remark, lines string) {
	if !isHealthy(st) || len(found) == 0 {
		return "", ""
	}
	remark = "; " + diagnosis.NeedAttention(len(found))
	for _, f := range found {
		lines += fmt.Sprintf("%v: %s\n", f.Severity, f.Cause)
	}
	return remark, lines + "for the remedies, run 'mortise cluster diagnose'"
}

// untestedLinks describes the links that are too new for the next step of a rolling restart, or returns "".
func untestedLinks(st *placementv1.ClusterStatusResponse) string {
	links := health.NewCluster(st.Map, st.Nodes).UntestedLinks()
	if len(links) == 0 {
		return ""
	}
	return "the links of a node that has just started are still being tested, such as " + links[0]
}

// holdCounts formats the number of holds and waiters, which is known only for shards with a leader.
func holdCounts(h *placementv1.Health) string {
	leaderless := len(h.ShardsWithoutLeader)
	if leaderless > 0 && leaderless == int(h.Shards) {
		return "holds and waiters: unknown while no shard has a leader"
	}
	text := cli.Plural(int(h.Holds), "hold") + ", " + cli.Plural(int(h.Waits), "waiter") + " in the strict tier"
	if leaderless > 0 {
		text += ", excluding " + cli.Plural(leaderless, "shard") + " without a leader"
	}
	return text
}

// driverTimeout bounds the optional calls of cluster status, which need the meta shard's leader.
const driverTimeout = 2 * time.Second

// clusterStatusResult is the result of cluster status.
type clusterStatusResult struct {
	ClusterID, Name string
	MapGeneration   uint64
	*placementv1.Health
	Region   cli.Omit
	Regions  []*placementv1.Health
	Nodes    []statusNodeRow
	Gateways []gatewayRow  // only the standalone ones
	Goals    []health.Goal // only those to survive the loss of a region
	// Findings omits those that need the clients' traffic, such as deadlocks.
	Findings []finding
	// Placement is null while the meta shard has no leader.
	Placement *placementRow
}

type placementRow struct {
	*placementv1.PlacementStatusResponse
	Events, Nodes cli.Omit
}

type gatewayRow struct {
	*placementv1.GatewayStatus
	// State is up, unready or down. The other fields are those of the last report.
	State string
}

// driverView returns the placement driver's status and loads. Each is nil if the call fails.
func (a app) driverView(
	ctx context.Context, st *placementv1.ClusterStatusResponse,
) (p *placementv1.PlacementStatusResponse, loads *placementv1.LoadsResponse) {
	if len(st.Shards) == 0 || st.Shards[0].LeaderNode == 0 {
		return nil, nil
	}
	_ = a.Try(ctx, func(ctx context.Context, cc *grpc.ClientConn) (err error) {
		ctx, cancel := context.WithTimeout(ctx, driverTimeout)
		defer cancel()
		client := placementv1.NewPlacementServiceClient(cc)
		if p, err = client.PlacementStatus(ctx, &placementv1.PlacementStatusRequest{}); err == nil {
			loads, err = client.Loads(ctx, &placementv1.LoadsRequest{Names: 1})
		}
		return err
	})
	return p, loads
}

func (a app) printStatus(ctx context.Context, st *placementv1.ClusterStatusResponse, only *regionFilter) error {
	r := clusterStatusResult{
		ClusterID: st.Map.ClusterId, Name: st.Map.Settings.GetDisplay().GetName(), MapGeneration: st.Map.Generation,
		Health: st.Health, Regions: st.Regions, Goals: health.RegionGoals(st),
	}
	driver, loads := a.driverView(ctx, st)
	r.Findings = findings(diagnosis.State{Now: time.Now(), Cluster: st, Placement: driver})
	remark, work := leftToDo(st, r.Findings)
	title := r.ClusterID
	if r.Name != "" {
		title = r.Name + cli.Parenthesize(r.ClusterID)
	}
	summary := fmt.Sprintf("cluster %s: %s\n%s, %s, map generation %d\n%s", title, r.Summary+remark,
		cli.Plural(r.Health.Nodes, "node"), cli.Plural(r.Shards, "shard"), r.MapGeneration, holdCounts(r.Health))

	regions := regionTable(nil)
	if len(st.Regions) > 1 {
		regions = regionTable(st.Regions)
	}
	goals := cli.NewTable("PREFIX HOME SURVIVE MET PROBLEM")
	for _, g := range r.Goals {
		goals.Add(cli.Quote(g.Prefix), g.Home, g.Survive, cli.IfSet(g.Met), g.Problem)
	}
	p := placementState{driver, st.Map}
	r.Nodes = statusNodeRows(st, p, loads, only)

	gateways := cli.NewTable("GATEWAY STATE REGION HOST ADDRESS STREAMS CPU MEMORY VERSION UPTIME")
	for _, g := range st.Gateways {
		if state := health.GatewayState(g); !g.Embedded {
			r.Gateways = append(r.Gateways, gatewayRow{g, state})
			up := state != health.Down
			gateways.Add(g.Name, state, g.Region, g.Host, g.Address, cli.If(up, g.Streams), cli.If(up, cpu(g.Process)),
				cli.If(up, memory(g.Process)), g.Version, cli.If(up, uptime(g.UptimeMs)))
		}
	}

	sections := []any{
		summary, work, regions.IfAny(), goals.IfAny(), nodeTable(r.Nodes).IfAny(), periodOfRates(r.Nodes),
		gateways.IfAny(),
	}
	if driver != nil {
		r.Placement = &placementRow{PlacementStatusResponse: driver}
		balancer := describeBalance(driver.Balance) + "\nmeta shard leader: " + cli.NodeName(st.Map, driver.LeaderNode)
		sections = append(sections, balancer+"\n"+formatNotes(driver.Notes), p.operatorTable().IfAny())
	} else {
		sections = append(sections, "balancer, loads and operators: unknown without an answer from the meta shard")
	}
	return a.Print(r, sections...)
}
