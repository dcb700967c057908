package admincmd

import (
	"context"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
)

func newRegionLs(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List regions",
		Long: cli.Example("mortise region ls -o json") +
			`Lists the regions with the health of their nodes and lock shards, as seen from the
queried gateway. A shard that spans regions counts in its home region, and the meta
shard in none. Holds and waiters are those of the strict tier in shards with a leader.
` + cli.ExitCodes(69),
	}
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		st, err := a.ClusterStatus(ctx)
		if err != nil {
			return err
		}
		return a.Print(cli.Object{"regions": st.Regions}, regionTable(st.Regions))
	})
}

func regionTable(regions []*placementv1.Health) *cli.Table {
	t := cli.NewTable("REGION NODES SHARDS HOLDS WAITS HEALTH")
	for _, h := range regions {
		t.Add(h.Region, h.Nodes, h.Shards, h.Holds, h.Waits, h.Summary)
	}
	return t
}
