package cli

import (
	"context"
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newHot(a *app) *cobra.Command {
	return group("hot", "Find the names, shards and nodes with the most to do", "look", `
		mortise hot names
		mortise hot shards --watch
		mortise hot nodes`,
		newHotNames(a), newHotShards(a), newHotNodes(a))
}

// Where hints begin.
const (
	// warm is a rate, in acquires or commands per second, below which nothing needs to
	// be done whatever the shares are.
	warm = 100
	// uneven is how many times the mean of all nodes the balancer lets one have.
	uneven = 1.15
	// most is the share from which one name makes its shard hot.
	most = 0.5
)

// ratesRow is the documented JSON of rates, all per second: commands of all kinds,
// acquires, those of them that had to wait, and bytes written to logs.
type ratesRow struct {
	Commands float64 `json:"commands"`
	Acquires float64 `json:"acquires"`
	Waits    float64 `json:"waits"`
	Bytes    float64 `json:"bytes"`
}

func ratesOf(r *placementv1.Rates) ratesRow {
	return ratesRow{r.GetCommands(), r.GetAcquires(), r.GetWaits(), r.GetBytes()}
}

// cells are COMMANDS/S ACQUIRES/S WAITS/S BYTES/S.
func (r ratesRow) cells() []string {
	return []string{rate(r.Commands), rate(r.Acquires), rate(r.Waits), fmt.Sprintf("%.0f", r.Bytes)}
}

// rate shows slow ones with a digit behind the point.
func rate(r float64) string {
	if r < 10 {
		return fmt.Sprintf("%.1f", r)
	}
	return fmt.Sprintf("%.0f", r)
}

// loads asks where the work is, and for the names of nodes.
func (a *app) loads(ctx context.Context, doing string, names uint32) (*placementv1.LoadsResponse, *placementv1.Map, error) {
	r, err := placing(ctx, a, doing, &placementv1.LoadsRequest{Names: names}, placementv1.PlacementServiceClient.Loads)
	if err != nil {
		return nil, nil, err
	}
	m, err := a.placementMap(ctx, doing)
	return r, m, err
}

// patience is what to do about what moves by itself.
func patience(m *placementv1.Map) string {
	if m.GetBalance().GetPausedBy() != "" {
		return "the balancer is paused: mortise shard balance resume"
	}
	return "wait for the balancer"
}

// surely is the least that a name's part of its shard can be.
func surely(n *placementv1.NameLoad) float64 {
	if n.Rate <= 0 {
		return 0
	}
	return n.Share * (n.Rate - n.ErrorBound) / n.Rate
}

// hotLimit adds --limit to a command that shows the busiest.
func hotLimit(c *cobra.Command, limit *uint32) {
	c.Flags().Uint32Var(limit, "limit", 20, "show at most this many, up to 1000")
}

func checkHotLimit(cmd *cobra.Command, limit uint32) error {
	if limit < 1 || limit > 1000 {
		return usagef(cmd.CommandPath()+" --limit 20", "--limit must be 1 to 1000; %d is not", limit)
	}
	return nil
}
