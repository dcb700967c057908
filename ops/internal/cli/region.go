package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// regionsOf lists the regions that have nodes, in order.
func regionsOf(m *placementv1.Map) (all []string) {
	for _, n := range m.GetNodes() {
		all = append(all, n.Region)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// regions offers them to shells.
func (a *app) regions(ctx context.Context, _ string) ([]string, error) {
	m, err := a.placementMap(ctx, "node ls")
	return regionsOf(m), err
}

// knownRegion rejects a region that has no nodes.
func knownRegion(m *placementv1.Map, region string) error {
	if all := regionsOf(m); !slices.Contains(all, region) {
		return &Error{Kind: NotFound, Err: fmt.Errorf("there is no region %s; nodes are in %s", typed(region), strings.Join(all, ", ")), Next: "mortise node ls"}
	}
	return nil
}

// onlyRegion is the flag --region of lists.
type onlyRegion struct{ name string }

func (a *app) regionFlag(c *cobra.Command) *onlyRegion {
	o := &onlyRegion{}
	c.Flags().StringVar(&o.name, "region", "", "only what is in this region")
	a.completeFlag(c, "region", a.regions)
	return o
}

func (o *onlyRegion) check(m *placementv1.Map) error {
	if o.name == "" {
		return nil
	}
	return knownRegion(m, o.name)
}

// out tells whether something that is in these regions was not asked for.
func (o *onlyRegion) out(regions ...string) bool {
	return o.name != "" && !slices.Contains(regions, o.name)
}
