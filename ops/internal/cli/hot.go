package cli

import (
	"context"
	"fmt"

	"github.com/mortise-lock/mortise/placement/diagnosis"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newHot(a *app) *cobra.Command {
	return group("hot", "Find the busiest locks, clients, shards and nodes", "admin", `
		mortise hot names
		mortise hot clients
		mortise hot shards --watch
		mortise hot nodes`,
		newHotNames(a), newHotClients(a), newHotPrefixes(a), newHotShards(a), newHotNodes(a))
}

// Thresholds for the advice in the HINT column.
const (
	// minHintRate is the rate, in acquires or commands per second, below which no hint is shown.
	minHintRate = diagnosis.HotRate
	// overloadRatio is the ratio to the mean node load above which a node counts as overloaded.
	overloadRatio = 1.15
)

// ratesRow is the JSON output for per-second rates: all commands, acquires, acquires that had to wait, and
// bytes written to the Raft log.
type ratesRow struct {
	Commands float64 `json:"commands"`
	Acquires float64 `json:"acquires"`
	Waits    float64 `json:"waits"`
	Bytes    float64 `json:"bytes"`
}

func ratesOf(r *placementv1.Rates) ratesRow {
	return ratesRow{r.GetCommands(), r.GetAcquires(), r.GetWaits(), r.GetBytes()}
}

// cells returns the columns COMMANDS/S, ACQUIRES/S, WAITS/S and BYTES/S.
func (r ratesRow) cells() []string {
	return []string{formatRate(r.Commands), formatRate(r.Acquires), formatRate(r.Waits), fmt.Sprintf("%.0f", r.Bytes)}
}

// loads fetches load statistics, including the given number of hottest locks, and then the placement map with
// getMap.
func (a *app) loads(
	ctx context.Context, op string, names uint32, getMap func(context.Context, string) (*placementv1.Map, error),
) (*placementv1.LoadsResponse, *placementv1.Map, error) {
	r, err := callPlacement(ctx, a, op, &placementv1.LoadsRequest{Names: names},
		placementv1.PlacementServiceClient.Loads)
	if err != nil {
		return nil, nil, err
	}
	m, err := getMap(ctx, op)
	return r, m, err
}

// balancerHint returns the hint for an imbalance that the balancer corrects automatically.
func balancerHint(m *placementv1.Map) string {
	if m.GetBalance().GetPausedBy() != "" {
		return "resume the paused balancer ('mortise shard balance resume')"
	}
	return "wait for the balancer"
}

// hotLimit registers the --limit flag.
func hotLimit(c *cobra.Command, limit *uint32) {
	c.Flags().Uint32Var(limit, "limit", 20, "maximum number of rows, up to 1000")
}

func checkHotLimit(cmd *cobra.Command, limit uint32) error {
	if limit < 1 || limit > 1000 {
		return usagef(cmd.CommandPath()+" --limit 20", "--limit must be 1 to 1000, got %d", limit)
	}
	return nil
}
