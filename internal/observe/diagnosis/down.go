package diagnosis

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// symptom is why a node does not respond, as far as the others can tell.
type symptom int

const (
	undetermined symptom = iota
	stopped              // its host refuses connections
	frozen               // its host accepts connections, but the process does not answer
	silent               // no packet arrives from it
	displaced            // its address leads to another node, or its name does not resolve
	running              // another node reaches it or hears its beacons; the rules for links apply
)

// symptomOf classifies a node that does not respond. It also returns the link that shows the symptom, or nil.
func (s *State) symptomOf(n node) (symptom, *placementv1.Link) {
	if n.status.GetError() == health.OtherNodeAtAddress {
		return displaced, nil
	}
	var evidence *placementv1.Link
	alive := false
	for _, w := range s.witnesses() {
		l := w.link(n)
		alive = alive || answers(l) || hears(l)
		// A host that has answered any node is not silent.
		if failed(l) && (evidence == nil || evidence.Failure == placementv1.LinkFailure_LINK_FAILURE_UNREACHABLE) {
			evidence = l
		}
	}
	switch f := evidence.GetFailure(); {
	case evidence == nil:
		return undetermined, nil
	case f == placementv1.LinkFailure_LINK_FAILURE_NOT_ANSWERING && !alive:
		return frozen, evidence
	case alive || f == placementv1.LinkFailure_LINK_FAILURE_TLS:
		return running, evidence
	case f == placementv1.LinkFailure_LINK_FAILURE_UNRESOLVED:
		return displaced, evidence
	case f == placementv1.LinkFailure_LINK_FAILURE_REFUSED || f == placementv1.LinkFailure_LINK_FAILURE_CLOSED:
		return stopped, evidence
	}
	return silent, evidence
}

// explained reports whether another rule knows why a node does not respond.
func (s *State) explained(n node) bool {
	if s.refusalOf(n) != nil || n.status.GetError() == health.OtherHistory && len(s.forks()) > 0 {
		return true
	}
	x, _ := s.symptomOf(n)
	return storageFault(n) || s.pauses(n) || x == stopped && s.expiredCertificate(s.serverOf(n)) != nil
}

// unresponsive returns the nodes that do not respond and that no other rule explains, by symptom.
func (s *State) unresponsive() (by [running + 1][]node) {
	for _, n := range s.nodes(func(n node) bool { return !n.responds() && !s.explained(n) }) {
		x, _ := s.symptomOf(n)
		by[x] = append(by[x], n)
	}
	return by
}

// countsAsDown reports whether the named node is down and still needed. One that has been replaced is not.
func (s *State) countsAsDown(name string) bool {
	return slices.Contains(s.Cluster.Health.NodesDown, name)
}

// downNodes reports the nodes that do not respond, other than those that are known to run.
func downNodes(s *State) (found []Finding) {
	if len(cutOff(s)) > 0 {
		return nil
	}
	by := s.unresponsive()
	for x, nodes := range by[:running] {
		if x := symptom(x); x == stopped || x == silent {
			for _, p := range s.places(nodes) {
				found = append(found, s.placeDown(p, x))
			}
			continue
		}
		for _, n := range nodes {
			found = append(found, s.nodeDown(n, symptom(x)))
		}
	}
	return slices.DeleteFunc(found, func(f Finding) bool { return !slices.ContainsFunc(f.Nodes, s.countsAsDown) })
}

// cutOff reports that the nodes that respond are a minority that hears no other node. One fault on their side is then
// more likely than many on the other.
func cutOff(s *State) []Finding {
	here, there := s.nodes(node.responds), s.unresponsive()[silent]
	if len(here) == 0 || len(there) <= len(here) || len(there)+len(here) < len(s.Cluster.Map.Nodes) ||
		s.placeOf(there).level == "region" {
		return nil
	}
	p := s.placeOf(here)
	return []Finding{{
		Severity: s.outageSeverity(), Object: p.name, Nodes: names(here),
		Cause: fmt.Sprintf("This answer comes from %v, which is cut off: no packet arrives from %v.",
			p, s.placeOf(there)),
		Advice: fmt.Sprintf("Repair the network or the firewall of %s %s; a restart will not help. The other nodes "+
			"probably still serve, so ask one of them. If none answers, their hosts are down.", p.level, p.name),
		Commands: askThere(there),
	}}
}

// askThere returns the command that shows the other side of a partition.
func askThere(nodes []node) []string {
	for _, n := range nodes {
		if n.GatewayAddress != "" {
			return []string{command("cluster diagnose", "--endpoints "+ShellQuote(n.GatewayAddress))}
		}
	}
	return []string{command("node show", "", nodes[0].Name)}
}

// placeDown reports nodes that are all stopped or all silent.
func (s *State) placeDown(p place, x symptom) Finding {
	if p.level == "node" {
		return s.nodeDown(p.nodes[0], x)
	}
	f := Finding{
		Severity: s.outageSeverity(), Object: p.name, Nodes: names(p.nodes),
		Cause:    fmt.Sprintf("No node of %v is running: their hosts refuse connections.", p),
		Advice:   "Start the nodes with their data directories.",
		Commands: []string{command("node show", "", p.nodes[0].Name)},
	}
	if x == silent {
		f.Cause = fmt.Sprintf("No packet arrives from %v: the %s is cut off from the other nodes, or lost.", p, p.level)
		f.Advice = fmt.Sprintf("Ask a gateway in that %s. If it answers, repair the network between the two sides; "+
			"a restart will not help. Otherwise bring its hosts and nodes back.", p.level)
		f.Commands = askThere(p.nodes)
	}
	if p.level == "region" {
		f.Advice += " Promote its pins only if the region is permanently lost."
	}
	return f
}

func (s *State) nodeDown(n node, x symptom) Finding {
	shards := int(placement.ReplicaCounts(s.Cluster.Map)[n.Id])
	_, evidence := s.symptomOf(n)
	f := Finding{
		Severity: s.outageSeverity(), Object: n.Name, Nodes: []string{n.Name},
		Commands: []string{command("node show", "", n.Name)},
	}
	switch x {
	case stopped:
		f.Cause = fmt.Sprintf("is not running: its host is up, but nothing serves %s (%s)", n.Address, evidence.Error)
		f.Advice = "Start it with its data directory. If it exits or waits, the last lines of its log give the reason."
	case frozen:
		f.Cause = fmt.Sprintf("is frozen: its host accepts connections at %s, but the process does not answer",
			n.Address)
		f.Advice = "Resume the process if it is stopped or paused (kill -CONT). Otherwise kill it, and start it with " +
			"its data directory."
	case silent:
		f.Cause = fmt.Sprintf("is unreachable at %s (%s), and no packet arrives from it: its host is down, or a "+
			"firewall or a failed network separates it from all other nodes", n.Address, evidence.Error)
		f.Advice = "If the node is running, repair its network or firewall; a restart will not help. Otherwise " +
			"start its host, and the node with its data directory."
	case displaced:
		f.Cause = fmt.Sprintf("is not found at %s: %s", n.Address,
			cmp.Or(evidence.GetError(), "another node, or one with another data directory, answers there"))
		f.Advice = "If it is not running, start it with its own data directory, at a free address. " +
			addressAdvice(n)
	default:
		f.Cause = fmt.Sprintf("does not report its status at %s (%s), and the cause is not known yet",
			n.Address, n.status.GetError())
		f.Advice = "Repeat this command in a few seconds. If nothing changes, the node is short of CPU, its disk " +
			"is stalled, its network drops large packets, or another program listens there; its log shows " +
			"the first two."
	}
	if n.lostAddress() {
		f.Cause = "has not run since a node with another data directory started at its address"
		f.Advice = "Start it with its own data directory at a free address, or with an empty one to let it rejoin. " +
			"Decommission it if it will not return."
	}
	if n.ReplacedBy != 0 { // its address is a placeholder
		f.Cause = "has lost its data directory, and another node has taken over its name"
		f.Advice = "Start all other nodes. If that directory still exists, this node can run from it as " + n.Name + "."
	}
	f.Cause = fmt.Sprintf("Node %s %s. It has replicas of %s.", n.Name, f.Cause, plural(shards, "shard"))
	switch {
	case s.unavailable():
	case n.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING:
		f.Advice = "It is being removed. Check that its replicas are being rebuilt on other nodes."
		f.Commands = []string{command("cluster status", "")}
	case n.ReplacedBy == 0 && !n.lostAddress():
		zone := "its region"
		if n.Zone != "" {
			zone = "zone " + n.Zone
		}
		f.Advice += " If it will not return, start another node in " + zone + ". To run with fewer nodes instead, " +
			"decommission it." + s.misplacedSuccessor(n)
	}
	return f
}

// misplacedSuccessor returns advice on a newer node that may have been meant to replace n, but has joined a region
// without lock shards. It returns "" if there is none.
func (s *State) misplacedSuccessor(n node) string {
	for _, o := range s.nodes(func(o node) bool { return o.Id > n.Id && o.Region != n.Region && o.responds() }) {
		inRegion := func(x *placementv1.Shard) bool { return x.Id != 0 && x.Region == o.Region }
		if placement.Active(o.Node) && !slices.ContainsFunc(s.Cluster.Map.Shards, inRegion) {
			return fmt.Sprintf(" Node %s cannot replace it, because %[1]s is in region %s. If that is a mistake, %s.",
				o.Name, o.Region, placement.RegionChangeSteps(o.Name, n.Region))
		}
	}
	return ""
}
