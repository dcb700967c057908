package startup

import (
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/gossip"
)

// checkDefaultRegion returns an error if a node without a configured region would found its default region beside the
// regions of the other nodes. A forgotten setting must not change the topology.
func checkDefaultRegion(name, region string, others []string) error {
	if len(others) == 0 || slices.Contains(others, region) {
		return nil
	}
	return fmt.Errorf("region is not set on %s, unlike on the other nodes: set region to %s, or to %s to create that "+
		"region, and restart", name, strings.Join(slices.Compact(slices.Sorted(slices.Values(others))), " or "), region)
}

// checkRegionForJoin applies checkDefaultRegion to this node and the cluster with the map m.
func (b *Bootstrapper) checkRegionForJoin(m *placementv1.Map) error {
	cfg := &b.Proc.Config
	if !cfg.RegionIsDefault {
		return nil
	}
	var regions []string
	for _, n := range m.Nodes {
		regions = append(regions, n.Region)
	}
	return checkDefaultRegion(cfg.Name, cfg.Region, regions)
}

// checkRegionsForInit applies checkDefaultRegion to the nodes of a new cluster, unless those without a configured
// region are enough for a complete region.
func checkRegionsForInit(members []gossip.Member) error {
	var configured, unset []string
	var defaultRegion string
	for _, g := range members {
		if g.RegionIsDefault {
			unset, defaultRegion = append(unset, g.Name), g.Region
		} else {
			configured = append(configured, g.Region)
		}
	}
	if len(unset) == 0 || len(unset) >= 3 {
		return nil
	}
	return checkDefaultRegion(strings.Join(unset, " and "), defaultRegion, configured)
}
