package admincmd

import (
	"context"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
)

// regionsOf returns the sorted names of the regions that have nodes.
func regionsOf(m *placementv1.Map) (all []string) {
	for _, n := range m.GetNodes() {
		all = append(all, n.Region)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// regions completes region names.
func (a app) regions(ctx context.Context, _ string) ([]string, error) {
	m, err := a.VisibleMap(ctx)
	return regionsOf(m), err
}

// checkRegion rejects a region that has no nodes.
func checkRegion(m *placementv1.Map, region string) error {
	if all := regionsOf(m); !slices.Contains(all, region) {
		return cli.Errorf(cli.NotFound, "mortise cluster status", "region %s not found; known regions: %s",
			cli.Quote(region), strings.Join(all, ", "))
	}
	return nil
}

// regionFilter is the --region flag of list commands.
type regionFilter struct{ name string }

func (a app) regionFlag(c *cobra.Command, usage string) *regionFilter {
	o := &regionFilter{}
	c.Flags().StringVar(&o.name, "region", "", usage)
	a.CompleteFlag(c, "region", a.regions)
	return o
}

func (o *regionFilter) check(m *placementv1.Map) error {
	if o.name == "" {
		return nil
	}
	return checkRegion(m, o.name)
}

// excludes reports whether the filter hides an item located in the given regions.
func (o *regionFilter) excludes(regions ...string) bool {
	return o.name != "" && !slices.Contains(regions, o.name)
}
