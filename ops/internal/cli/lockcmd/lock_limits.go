package lockcmd

import (
	"context"
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
)

// limitRow is a line of lock limits.
type limitRow struct {
	Pattern string
	Limit   uint32
	Team    string
	Forced  bool
	Active  bool
	// CoveredBy is the pattern of the team's limit that makes a forced limit inactive.
	CoveredBy string
}

func newLockLimits(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "limits",
		Short: "List the limits of counted locks",
		Long: cli.Example("mortise lock limits") +
			`Lists the limits that team files and 'mortise lock set-limit' have set, under the
prefixes that you may read. A limit that was set with the verb force is inactive while
the limit of a team covers it. 'mortise lock show NAME' shows which limit a lock has.
A team remains the OWNER of a limit whose value an admin has overridden. 'mortise
settings history' shows who set a value.
` + cli.ExitCodes(69, 77),
	}
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		r, err := a.Placement.GetMap(ctx, &placementv1.GetMapRequest{Latest: true, Limits: true})
		if err != nil {
			return err
		}
		if r.PossiblyStale {
			a.Logf("the meta shard's leader is unreachable; the list may be out of date")
		}
		var rows []limitRow
		table := cli.NewTable("PATTERN LIMIT OWNER STATE")
		for _, s := range r.Limits {
			row := limitRow{s.Limit.Pattern, s.Limit.Permits, s.Team, s.Limit.Forced, s.CoveredBy == "", s.CoveredBy}
			rows = append(rows, row)
			table.Add(row.Pattern, row.Limit, row.owner(), row.state())
		}
		return a.Print(cli.Object{"limits": rows}, table)
	})
}

// owner does not say who set the value, because a team keeps its limit when an admin overrides the value.
func (r limitRow) owner() string {
	switch {
	case r.Team != "":
		return "team " + r.Team
	case r.Forced:
		return "none (force)"
	}
	return "none"
}

func (r limitRow) state() string {
	switch {
	case !r.Active:
		return fmt.Sprintf("inactive: a team has the limit %s", r.CoveredBy)
	case r.Limit == 0:
		return "paused"
	}
	return "active"
}
