package diagnosis

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

const (
	// A link is slow if its RTT exceeds maxRTT, or by rttMargin twice the lowest between the same two regions. Within
	// a region, that lowest RTT counts as 0.
	rttMargin, maxRTT = 50 * time.Millisecond, 500 * time.Millisecond
	// lossyGaps is the number of gaps in the recent beacons from which a link is lossy. An outage leaves only one.
	lossyGaps = 3
)

// linkFault describes one way in which a link can fail. Its texts are formats of the two ends, then the second end's
// addresses, then the evidence.
type linkFault struct {
	label         string // for the matrix of links
	symmetric     bool
	cause, advice string
}

const noRestart = " Both ends are running, so a restart will not help."

var (
	linkBroken = &linkFault{
		"link down", true,
		"The link between %[1]v and %[2]v is down: no packet passes in either direction (%[4]s).",
		"Repair the route or the firewall between them." + noRestart,
	}
	packetsDropped = &linkFault{
		"one way block", false,
		"One-way block: packets from %[1]v do not reach %[2]v, but those in the other direction arrive.",
		"Repair the route or the firewall in that direction." + noRestart,
	}
	connectsOneWay = &linkFault{
		"one way block", false,
		"One-way block: %[1]v cannot connect to the internal port of %[2]v at %[3]s (%[4]s), but " +
			"connections in the other direction work.",
		"Allow that traffic in the firewall, or correct the advertised address." + noRestart,
	}
	portClosed = &linkFault{
		"port blocked", true,
		"The internal port is blocked between %[1]v and %[2]v at %[3]s (%[4]s), but gossip passes.",
		"Allow TCP to each node's listen port in the firewall." + noRestart,
	}
	gossipBlocked = &linkFault{
		"gossip blocked", true,
		"The gossip port is blocked between %[1]v and %[2]v, but the internal port is open.",
		gossipAdvice,
	}
	gossipOneWay = &linkFault{
		"gossip blocked", false,
		"Gossip from %[1]v does not reach %[2]v (%[4]s), but the internal port is open.",
		gossipAdvice,
	}
	linkSlow = &linkFault{
		"slow link", true,
		"The link between %[1]v and %[2]v is slow: its RTT is %[4]s.",
		"Look for congestion or a detour on the route. If they are far apart, they belong in different regions.",
	}
	linkLossy = &linkFault{
		"slow link", true,
		"The link between %[1]v and %[2]v loses packets.",
		"Look for congestion or a faulty device on the route.",
	}
	noAnswers = &linkFault{
		"slow link", false,
		"Connections from %[1]v to %[2]v at %[3]s are accepted, but not answered in time.",
		unansweredAdvice,
	}
	tlsFails = &linkFault{
		"certificate rejected", true,
		"TLS fails between %[1]v and %[2]v: %[4]s.",
		"Give both a valid certificate from a CA in the other's tls.ca_file, with a name in its tls.peer_names. " +
			"They reload the files without a restart.",
	}
	wrongAddress = &linkFault{
		"wrong address", false,
		"The advertised address %[3]s does not lead from %[1]v to %[2]v: %[4]s.",
		"", // it depends on the address; see addressAdvice
	}
	// degradations are the faults of links on which calls succeed.
	degradations = []*linkFault{gossipBlocked, gossipOneWay, linkSlow, linkLossy}
)

const unansweredAdvice = "The port is open. Check whether either end is short of CPU, and then look for a proxy on " +
	"the route or a link that drops large packets."

// addressAdvice is for nodes that are not found at their addresses. It must not blame a node that answers there, which
// may be a healthy member.
func addressAdvice(nodes ...node) string {
	for _, n := range nodes {
		if _, err := netip.ParseAddrPort(n.Address); err != nil && n.Address != placement.PlaceholderAddress(n.Id) {
			return "If it is running, wait for DNS to catch up, or correct its DNS record or advertised address. " +
				"The other nodes keep trying; leave them running."
		}
	}
	return "If it runs at another address, the others learn that through gossip within seconds; if they do not, " +
		"check its gossip.join. Leave them running."
}

const gossipAdvice = "Allow UDP and TCP to each node's gossip port in the firewall, or correct gossip.advertise. " +
	"If that is a host name whose record has changed, restart the node; otherwise a restart will not help."

// edge is a fault of the link between two nodes.
type edge struct {
	fault    *linkFault
	from, to node
	evidence string
}

// edges returns the faults of all links whose two ends run, at most one for each pair.
func (s *State) edges() []edge {
	if s.faults != nil {
		return s.faults
	}
	s.faults = []edge{}
	nodes := s.nodes(func(n node) bool {
		if s.pauses(n) {
			return false
		}
		if n.responds() {
			return millis(n.status.UptimeMs) >= health.SettleTime
		}
		x, _ := s.symptomOf(n)
		return x == running
	})
	lowest := map[[2]string]time.Duration{}
	regionsOf := func(a, b node) [2]string { return [2]string{min(a.Region, b.Region), max(a.Region, b.Region)} }
	for _, a := range nodes {
		for _, b := range nodes {
			if d, key := rtt(a, b), regionsOf(a, b); d > 0 && a.Region != b.Region {
				lowest[key] = min(cmp.Or(lowest[key], d), d)
			}
		}
	}
	for i, a := range nodes {
		for _, b := range nodes[i+1:] {
			e := s.failureBetween(a, b)
			if e == nil && answers(a.link(b)) && answers(b.link(a)) {
				e = degradationBetween(a, b, min(2*lowest[regionsOf(a, b)]+rttMargin, maxRTT))
			}
			if e != nil {
				s.faults = append(s.faults, *e)
			}
		}
	}
	return s.faults
}

// rtt returns the lower of the RTTs that two nodes measure, or 0 if one has none.
func rtt(a, b node) time.Duration {
	return time.Duration(min(a.link(b).GetRttUs(), b.link(a).GetRttUs())) * time.Microsecond
}

// failureBetween classifies a link on which probes fail, or returns nil.
func (s *State) failureBetween(a, b node) *edge {
	if !failed(a.link(b)) {
		a, b = b, a
	}
	out, back := a.link(b), b.link(a)
	if !failed(out) {
		return nil
	}
	if back == nil && hears(out) {
		back = out.Beacon.GetLink()
	}
	e := &edge{from: a, to: b, evidence: cmp.Or(out.Error, "no answer")}
	switch in, through := hears(out), hears(back); {
	case out.Failure == placementv1.LinkFailure_LINK_FAILURE_TLS:
		e.fault = tlsFails
		if s.explainsTLS(a) || s.explainsTLS(b) {
			e.fault = nil
		}
	case unanswered(out):
		e.fault = noAnswers
	case out.Failure == placementv1.LinkFailure_LINK_FAILURE_UNRESOLVED:
		e.fault = wrongAddress
	case answers(back):
		e.fault = connectsOneWay
	case in && through:
		e.fault = portClosed
	case in:
		e.fault = packetsDropped
	case through:
		e.fault, e.from, e.to = packetsDropped, b, a
	default:
		e.fault = linkBroken
	}
	return e
}

// explainsTLS reports whether another finding says why the handshakes of a node fail.
func (s *State) explainsTLS(n node) bool {
	return s.expiredCertificate(s.serverOf(n)) != nil || s.skewOf(n).Abs() >= certificateSkew
}

// degradationBetween classifies a link on which probes pass, or returns nil.
func degradationBetween(a, b node, slow time.Duration) *edge {
	switch ab, ba := a.link(b), b.link(a); {
	case a.status.KeyDiffers || b.status.KeyDiffers: // they cannot decrypt each other's beacons
	case !hears(ab) && !hears(ba):
		return &edge{gossipBlocked, a, b, ""}
	case !hears(ab):
		return &edge{gossipOneWay, b, a, a.status.GossipAddress}
	case !hears(ba):
		return &edge{gossipOneWay, a, b, b.status.GossipAddress}
	case rtt(a, b) > slow:
		return &edge{linkSlow, a, b, rtt(a, b).Round(time.Millisecond).String()}
	case max(ab.GossipGaps, ba.GossipGaps) >= lossyGaps:
		return &edge{linkLossy, a, b, ""}
	}
	return nil
}

// hasLinkFailure reports whether connections fail between any two running nodes.
func (s *State) hasLinkFailure() bool {
	return slices.ContainsFunc(s.edges(), func(e edge) bool {
		return e.fault == nil || !slices.Contains(degradations, e.fault)
	})
}

// find reports the edges with the fault. Nodes that have it towards the same nodes share a finding.
func (fault *linkFault) find(s *State) (found []Finding) {
	edges := slices.DeleteFunc(slices.Clone(s.edges()), func(e edge) bool { return e.fault != fault })
	if fault.symmetric {
		orient(edges)
	}
	for len(edges) > 0 {
		first := edges[0]
		to := s.targets(edges, first.from)
		from := s.nodes(func(n node) bool { return slices.Equal(s.targets(edges, n), to) })
		edges = slices.DeleteFunc(edges, func(e edge) bool { return slices.Contains(from, e.from) })
		found = append(found, s.linkFinding(first, from, to))
	}
	return found
}

// orient makes each edge start at the node with more edges, which is the more likely culprit. Ties are broken by
// location, so that the edges between two regions or zones all have the same direction.
func orient(edges []edge) {
	degree := map[uint64]int{}
	for _, e := range edges {
		degree[e.from.Id]++
		degree[e.to.Id]++
	}
	for i, e := range edges {
		if cmp.Or(cmp.Compare(degree[e.to.Id], degree[e.from.Id]), cmp.Compare(e.from.Region, e.to.Region),
			cmp.Compare(e.from.Zone, e.to.Zone), cmp.Compare(e.from.Id, e.to.Id)) > 0 {
			edges[i].from, edges[i].to = e.to, e.from
		}
	}
}

// targets returns the nodes at which the edges from a node end.
func (s *State) targets(edges []edge, from node) []node {
	ends := map[uint64]bool{}
	for _, e := range edges {
		if e.from.Id == from.Id {
			ends[e.to.Id] = true
		}
	}
	return s.nodes(func(n node) bool { return ends[n.Id] })
}

func (s *State) linkFinding(sample edge, from, to []node) Finding {
	var addresses []string
	for _, n := range to {
		addresses = append(addresses, n.Address)
	}
	object := s.placeOf(from)
	if !sample.fault.symmetric && len(to) <= len(from) {
		object = s.placeOf(to)
	}
	f := Finding{
		Severity: s.outageSeverity(), Object: object.name,
		Nodes:  names(slices.Concat(from, to)),
		Cause:  fmt.Sprintf(sample.fault.cause, s.placeOf(from), s.placeOf(to), listNames(addresses), sample.evidence),
		Advice: sample.fault.advice, Commands: []string{command("node show", "", object.nodes[0].Name)},
	}
	if sample.fault == wrongAddress {
		f.Advice = addressAdvice(to...)
	}
	if sample.fault == noAnswers || slices.Contains(degradations, sample.fault) {
		f.Severity = Warning
	}
	return f
}

// lateLinks reports the late links that degrade the cluster, unless another finding gives a likely cause.
func lateLinks(s *State) []Finding {
	links := health.NewCluster(s.Cluster.Map, s.Cluster.Nodes).LateLinks()
	explained := s.nodes(func(n node) bool { return s.slownessOf(n) != nil || n.status.GetNotReady() != "" })
	if len(links) == 0 || len(explained) > 0 || len(s.edges()) > 0 {
		return nil
	}
	return []Finding{{
		Severity: Warning, Cause: "Probes have been late in the last 30 s on these links: " + listNames(links) + ".",
		Advice: "If a fault has just been repaired, wait. Otherwise look for lost packets, or for a node that the " +
			"links have in common and that pauses or waits for its disk.",
		Commands: []string{command("cluster status", "--wait 1m")},
	}}
}

// strangers reports the nodes that gossip with the cluster, but do not belong to it.
func strangers(s *State) (found []Finding) {
	seen, membersDiffer := map[string]bool{}, s.keysClash()
	for _, n := range s.nodes(node.responds) {
		for _, x := range n.status.Strangers {
			key := cmp.Or(x.ClusterId, x.Address)
			if seen[key] || x.ClusterId == "" && membersDiffer {
				continue
			}
			seen[key] = true
			f := Finding{
				Severity: Warning, Object: x.Address, Nodes: []string{n.Name},
				Cause: fmt.Sprintf("A node at %s gossips with node %s, but has a different cluster key.",
					x.Address, n.Name),
				Advice: "If it should join this cluster, give it this cluster's cluster_key_file. Otherwise correct " +
					"gossip.join on the one of the two that lists the other, and restart that one.",
				Commands: []string{command("node show", "", n.Name)},
			}
			if x.ClusterId != "" {
				f.Cause = fmt.Sprintf("Node %s at %s belongs to another cluster, %s, but has the same cluster key and "+
					"gossips with this cluster's node %s.", x.Name, x.Address, x.ClusterId, n.Name)
				f.Advice = "Correct gossip.join on the server that lists the wrong cluster, and restart it. Then " +
					"rotate the key of one of the clusters."
			}
			found = append(found, f)
		}
	}
	return found
}
