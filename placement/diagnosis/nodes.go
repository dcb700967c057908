package diagnosis

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

const (
	// slowSync is the median fsync latency from which a disk is reported.
	slowSync = 100 * time.Millisecond
	// A certificate is reported in the last quarter of its lifetime, but no earlier than maxRenewalWindow before its
	// expiry. Automatic issuers renew before that, so short-lived certificates are not reported all the time.
	maxRenewalWindow = 14 * 24 * time.Hour
	// criticalWindowDivisor selects the last part of the renewal window, in which the finding is critical.
	criticalWindowDivisor = 7
)

// node is a node of the map with its status, which may be nil.
type node struct {
	*placementv1.Node
	status *placementv1.NodeStatus
}

// eachNode returns a rule that applies check to every node.
func eachNode(check func(*State, node) *Finding) func(*State) []Finding {
	return func(s *State) (found []Finding) {
		statuses := make(map[uint64]*placementv1.NodeStatus)
		for _, st := range s.Cluster.Nodes {
			statuses[st.Node] = st
		}
		for _, n := range s.Cluster.Map.Nodes {
			if f := check(s, node{n, statuses[n.Id]}); f != nil {
				f.Object = n.Name
				found = append(found, *f)
			}
		}
		return found
	}
}

func nodeDown(s *State, n node) *Finding {
	if n.status.GetReachable() {
		return nil
	}
	shards, neighbors := 0, 0
	for _, sh := range s.Cluster.Map.Shards {
		if slices.ContainsFunc(sh.Replicas, func(r *placementv1.Replica) bool { return r.Node == n.Id }) {
			shards++
		}
	}
	for _, other := range s.Cluster.Map.Nodes {
		if other.Region == n.Region && other.Id != n.Id {
			neighbors++
		}
	}
	f := &Finding{
		Severity: Warning,
		Cause: fmt.Sprintf("Node %s does not respond at %s; it has replicas of %s.",
			n.Name, n.Address, plural(shards, "shard")),
		Advice:   "Restart it with its data directory. If it will not return, replace it with a new node.",
		Commands: []string{command("node show", "", n.Name)},
	}
	switch {
	case s.unavailable():
		f.Severity, f.Advice = Critical, "Restart it with its data directory."
	case n.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING:
		f.Advice = "It is being removed. Check that its replicas are being rebuilt on other nodes."
		f.Commands = []string{command("shard balance status", "")}
	case neighbors >= 3: // with fewer, a decommission is rejected
		f.Advice = "Restart it with its data directory. Decommission it only if it will not return."
		f.Commands = append(f.Commands, command("node decommission", "--wait", n.Name))
	}
	return f
}

func diskFull(_ *State, n node) *Finding {
	if !n.status.GetLowOnSpace() {
		return nil
	}
	cause := fmt.Sprintf("The disk of node %s is nearly full (%d MiB free)", n.Name, n.status.DiskFreeBytes>>20)
	if n.State == placementv1.NodeState_NODE_STATE_DRAINING {
		return &Finding{
			Severity: Warning, Cause: cause + "; the node is drained, and exits if a write fails.",
			Advice: "Free some space, then undrain the node.", Commands: []string{command("node undrain", "", n.Name)},
		}
	}
	return &Finding{
		Severity: Critical, Cause: cause + ", so the shards that it leads reject new locks.",
		Advice:   "Drain the node to move its leaders, then free some space.",
		Commands: []string{command("node drain", "--wait", n.Name)},
	}
}

func nodeNotReady(s *State, n node) *Finding {
	if n.status.GetNotReady() == "" || s.unavailable() {
		return nil
	}
	return &Finding{
		Severity: Warning, Cause: fmt.Sprintf("Node %s is not ready: %s.", n.Name, n.status.NotReady),
		Advice:   "Read the node's log, unless it is just starting or stopping.",
		Commands: []string{command("node show", "", n.Name)},
	}
}

func slowDisk(_ *State, n node) *Finding {
	median := time.Duration(n.status.GetFsyncP50Us()) * time.Microsecond
	if median < slowSync {
		return nil
	}
	return &Finding{
		Severity: Warning,
		Cause: fmt.Sprintf("The disk of node %s is slow: the median fsync takes %v.",
			n.Name, median.Round(time.Millisecond)),
		Advice:   "Drain the node, then find the process or the fault that slows its disk.",
		Commands: []string{command("node drain", "--wait", n.Name)},
	}
}

// expiringCertificate reports the node's certificate that expires first, among those that are due for renewal.
func expiringCertificate(s *State, n node) *Finding {
	var first *placementv1.Certificate
	for _, c := range n.status.GetCertificates() {
		due := time.UnixMilli(c.NotAfterUnixMs).Sub(s.Now) < renewalWindow(c)
		if due && (first == nil || c.NotAfterUnixMs < first.NotAfterUnixMs) {
			first = c
		}
	}
	if first == nil {
		return nil
	}
	end := time.UnixMilli(first.NotAfterUnixMs)
	left, when := end.Sub(s.Now), "expired"
	if left > 0 {
		when = "expires in " + formatLong(left)
	}
	f := &Finding{
		Severity: Warning,
		Cause: fmt.Sprintf("The certificate in tls.%s of node %s %s, at %s.",
			first.File, n.Name, when, end.UTC().Format(time.RFC3339)),
		Advice:   "Rotate the CA as described in docs/security.md.",
		Commands: []string{command("node show", "", n.Name)},
	}
	if left < renewalWindow(first)/criticalWindowDivisor {
		f.Severity = Critical
	}
	if first.File == "cert_file" {
		f.Advice = "Issue a new certificate and replace the node's files, which it reloads without a restart."
		f.Commands = []string{command("cert create-node", "--overwrite", append([]string{n.Name}, first.Hosts...)...)}
	}
	return f
}

func renewalWindow(c *placementv1.Certificate) time.Duration {
	return min(time.UnixMilli(c.NotAfterUnixMs).Sub(time.UnixMilli(c.NotBeforeUnixMs))/4, maxRenewalWindow)
}

func versionSkew(s *State) []Finding {
	nodes := make(map[string]int)
	for _, st := range s.Cluster.Nodes {
		if st.Reachable {
			nodes[st.Version]++
		}
	}
	if len(nodes) < 2 {
		return nil
	}
	var parts []string
	for _, v := range slices.Sorted(maps.Keys(nodes)) {
		parts = append(parts, v+" on "+plural(nodes[v], "node"))
	}
	return []Finding{{
		Severity: Warning, Cause: "The nodes run different versions: " + strings.Join(parts, ", ") + ".",
		Advice: "Finish the upgrade or roll it back.", Commands: []string{command("node ls", "")},
	}}
}

// formatLong formats a duration in days, hours or minutes, rounded down.
func formatLong(d time.Duration) string {
	switch hours := int(d.Hours()); {
	case hours >= 48:
		return plural(hours/24, "day")
	case hours >= 2:
		return plural(hours, "hour")
	}
	return plural(int(d.Minutes()), "minute")
}

func plural(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}
