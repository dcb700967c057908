package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// warningPercent is the use from which a limit is reported. A single account is rejected from 80%.
const warningPercent = 70

// fillingResources reports the resources of nodes and gateways that will soon be full.
func fillingResources(s *State) (found []Finding) {
	check := func(v server, resources []*placementv1.ResourceUsage, full []*placementv1.FullResource) {
		for _, r := range resources {
			isFull := slices.ContainsFunc(full, func(f *placementv1.FullResource) bool {
				return f.Resource == r.Resource
			})
			if isFull || r.Capacity <= 0 || float64(r.Used)*100 <= float64(r.Capacity)*warningPercent {
				continue
			}
			f := v.finding(Warning,
				fmt.Sprintf("The resource %s of %s has %d of its %d units in use, of which one identity can use 80%%.",
					r.Resource, v.name, r.Used, r.Capacity),
				"Find the client that uses it. If the use is intended, raise the resource's limit, or add servers.")
			f.Commands = []string{command("hot clients", "")}
			found = append(found, f)
		}
	}
	for _, n := range s.nodes(node.responds) {
		check(server{role: "node", name: n.Name}, n.status.Resources, n.status.FullResources)
	}
	for _, g := range s.Cluster.Gateways {
		if !g.Stopped && health.GatewayState(g) != health.Down {
			check(server{role: "gateway", name: g.Name}, g.Resources, g.FullResources)
		}
	}
	return found
}

// fullResources reports each full resource of a node or gateway, those with most denials first.
func fullResources(s *State) (found []Finding) {
	var all []*placementv1.FullResource
	for _, n := range s.Cluster.Nodes {
		all = append(all, n.FullResources...)
	}
	for _, g := range s.Cluster.Gateways {
		for _, r := range g.FullResources {
			r = proto.CloneOf(r)
			r.Server, r.AgeMs = g.Name, r.AgeMs+g.AgeMs
			if r.AgeMs < uint64(time.Minute.Milliseconds()) { // the last report of a lost gateway is kept for longer
				all = append(all, r)
			}
		}
	}
	slices.SortStableFunc(all, func(a, b *placementv1.FullResource) int { return cmp.Compare(b.Denials, a.Denials) })
	for _, r := range all {
		found = append(found, fullResource(r))
	}
	return found
}

func fullResource(r *placementv1.FullResource) Finding {
	f := Finding{
		Severity: Warning, Object: r.Server,
		Advice: "Ask the owner of that identity, client or address to reduce its use, or give it a quota. " +
			"If the use is intended, raise the resource's limit.",
		Commands: []string{command("hot clients", "")},
	}
	when := "is full"
	if age := time.Duration(r.AgeMs) * time.Millisecond; age >= 10*time.Second {
		when = fmt.Sprintf("was full %v ago", age.Truncate(time.Second))
	}
	f.Cause = fmt.Sprintf(
		"The resource %s of %s %s: of its %d units, the largest account %q uses %d, and others %d; %s so far.",
		r.Resource, r.Server, when, r.Capacity, r.Account, r.AccountUsed, r.Used-r.AccountUsed,
		plural(int(r.Denials), "denial"))
	// The sharing rule leaves room for others unless very many accounts are greedy. One unit is the least possible use.
	if r.AccountUsed <= 1 || 10*r.AccountUsed < r.Capacity {
		f.Advice = "No single account fills it. Raise the resource's limit, or add servers."
	}
	return f
}
