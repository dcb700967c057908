package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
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
func (a *app) regions(ctx context.Context, _ string) ([]string, error) {
	m, err := a.visibleMap(ctx, "node ls")
	return regionsOf(m), err
}

// checkRegion rejects a region that has no nodes.
func checkRegion(m *placementv1.Map, region string) error {
	if all := regionsOf(m); !slices.Contains(all, region) {
		return &Error{
			Kind: NotFound,
			Err:  fmt.Errorf("region %s not found; known regions: %s", shellQuote(region), strings.Join(all, ", ")),
			Next: "mortise node ls",
		}
	}
	return nil
}

// regionFilter is the --region flag of list commands.
type regionFilter struct{ name string }

func (a *app) regionFlag(c *cobra.Command) *regionFilter {
	o := &regionFilter{}
	c.Flags().StringVar(&o.name, "region", "", "show only this region")
	a.completeFlag(c, "region", a.regions)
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
