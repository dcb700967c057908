package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

const (
	// A node sends probes twice a second and beacons once. These are the silences that count as a failure.
	probeSilence, beaconSilence = 1500 * time.Millisecond, 5 * time.Second
	// maxListedNodes bounds the names in a cause.
	maxListedNodes = 10
)

// node is a node of the map with its status, which may be nil.
type node struct {
	*placementv1.Node
	status *placementv1.NodeStatus
}

func (n node) responds() bool { return n.status.GetReachable() }

// link returns n's view of another node, or nil.
func (n node) link(to node) *placementv1.Link {
	links := n.status.GetLinks()
	i, ok := slices.BinarySearchFunc(links, to.Id, func(l *placementv1.Link, id uint64) int {
		return cmp.Compare(l.Node, id)
	})
	if !ok {
		return nil
	}
	return links[i]
}

func failed(l *placementv1.Link) bool {
	return l.GetFailure() != placementv1.LinkFailure_LINK_FAILURE_UNSPECIFIED
}

// unanswered reports whether connections are accepted but get no answer. Packets then pass in both directions.
func unanswered(l *placementv1.Link) bool {
	return l.GetFailure() == placementv1.LinkFailure_LINK_FAILURE_NOT_ANSWERING
}

func answers(l *placementv1.Link) bool {
	return l != nil && !failed(l) && millis(l.SilentMs) < probeSilence
}

// hears reports whether beacons arrive from the other end of l. If probes fail, the last beacon must be clearly newer
// than the last answer, since a node that has just died has also been heard recently.
func hears(l *placementv1.Link) bool {
	silence := millis(l.GetGossipSilentMs())
	return l != nil && silence < beaconSilence && (answers(l) || silence+probeSilence < millis(l.SilentMs))
}

// nodes returns the nodes of the map that satisfy keep, in its order.
func (s *State) nodes(keep func(node) bool) []node {
	if s.all == nil {
		statuses := make(map[uint64]*placementv1.NodeStatus)
		for _, st := range s.Cluster.Nodes {
			statuses[st.Node] = st
		}
		for _, n := range s.Cluster.Map.Nodes {
			s.all = append(s.all, node{n, statuses[n.Id]})
		}
	}
	return slices.DeleteFunc(slices.Clone(s.all), func(n node) bool { return !keep(n) })
}

func anyNode(node) bool { return true }

// witnesses returns the nodes that respond, beginning with the one that collected the status.
func (s *State) witnesses() []node {
	isObserver := func(n node) bool { return n.Id == s.Cluster.Observer }
	return append(s.nodes(isObserver), s.nodes(func(n node) bool { return n.responds() && !isObserver(n) })...)
}

// lastBeacon returns the newest beacon of a node to which connections fail, or nil.
func (s *State) lastBeacon(n node) *placementv1.Beacon {
	var newest *placementv1.Link
	for _, w := range s.witnesses() {
		if l := w.link(n); l.GetBeacon() != nil && (newest == nil || l.GossipSilentMs < newest.GossipSilentMs) {
			newest = l
		}
	}
	return newest.GetBeacon()
}

func names(nodes []node) (all []string) {
	for _, n := range nodes {
		all = append(all, n.Name)
	}
	return all
}

func listNames(all []string) string { return joinListed(all, ", ") }

// joinListed joins the first items, and counts the others.
func joinListed(all []string, separator string) string {
	if len(all) > maxListedNodes {
		all = append(slices.Clone(all[:maxListedNodes]), fmt.Sprintf("and %d more", len(all)-maxListedNodes))
	}
	return strings.Join(all, separator)
}

// place is a set of nodes, under the name of the region or zone that it fills.
type place struct {
	// level is "region", "zone", "node" or "nodes".
	level, name string
	nodes       []node
}

func (p place) String() string {
	if p.level == "region" || p.level == "zone" {
		return fmt.Sprintf("%s %s (%s)", p.level, p.name, listNames(names(p.nodes)))
	}
	return p.level + " " + p.name
}

// placeOf names a set of distinct nodes, which must not be empty.
func (s *State) placeOf(nodes []node) place {
	first := nodes[0]
	fills := func(in func(node) bool) bool {
		return len(nodes) < len(s.Cluster.Map.Nodes) && len(s.nodes(in)) == len(nodes) &&
			!slices.ContainsFunc(nodes, func(n node) bool { return !in(n) })
	}
	switch {
	case fills(func(n node) bool { return n.Region == first.Region }):
		return place{"region", first.Region, nodes}
	case len(nodes) == 1:
		return place{"node", first.Name, nodes}
	case first.Zone != "" && fills(func(n node) bool { return n.Region == first.Region && n.Zone == first.Zone }):
		return place{"zone", first.Zone, nodes}
	}
	return place{"nodes", listNames(names(nodes)), nodes}
}

// places divides nodes into whole regions, whole zones and single nodes.
func (s *State) places(nodes []node) (all []place) {
	for nodes = slices.Clone(nodes); len(nodes) > 0; {
		first := nodes[0]
		for _, in := range []func(node) bool{
			func(n node) bool { return n.Region == first.Region },
			func(n node) bool { return n.Region == first.Region && n.Zone == first.Zone },
			func(n node) bool { return n.Id == first.Id },
		} {
			p := s.placeOf(slices.DeleteFunc(slices.Clone(nodes), func(n node) bool { return !in(n) }))
			if p.level != "nodes" {
				all, nodes = append(all, p), slices.DeleteFunc(nodes, in)
				break
			}
		}
	}
	return all
}

func capitalize(s string) string { return strings.ToUpper(s[:1]) + s[1:] }

// outageSeverity is the severity of a fault that can cost a quorum.
func (s *State) outageSeverity() Severity {
	if s.unavailable() {
		return Critical
	}
	return Warning
}
