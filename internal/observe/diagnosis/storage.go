package diagnosis

import (
	"fmt"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// storageFault reports whether nodeExited or dataLost explains why a node does not respond.
func storageFault(n node) bool {
	return n.State != placementv1.NodeState_NODE_STATE_DECOMMISSIONING &&
		(n.status.GetExitReason() != "" || n.status.GetEmptyDirectory())
}

func nodeExited(s *State, n node) *Finding {
	if !storageFault(n) || n.status.ExitReason == "" || !s.countsAsDown(n.Name) {
		return nil
	}
	f := &Finding{
		Severity: Warning,
		Cause:    fmt.Sprintf("Node %s has exited: %s.", n.Name, strings.ReplaceAll(n.status.ExitReason, "\n", "; ")),
		Advice: "Correct what the error names, and restart the node. If it then reports a damaged data directory, " +
			"rename the directory and start it again. Keep the directory until the cluster is healthy.",
	}
	if s.unavailable() {
		f.Severity = Critical
	}
	return f
}

// dataLost reports a node that has started without its data, and waits to rejoin.
func dataLost(s *State, n node) *Finding {
	if !storageFault(n) || !n.status.EmptyDirectory {
		return nil
	}
	f := &Finding{
		Severity: Warning, Cause: fmt.Sprintf("Node %s has started with an empty data directory.", n.Name),
		Advice:   "Wait: it rejoins, and its replicas are rebuilt.",
		Commands: []string{command("cluster status", "--wait 5m")},
	}
	if q := n.status.Quarantine; q != nil {
		f.Cause = fmt.Sprintf("Node %s has moved its data to %s: %s.", n.Name, q.Path, q.Reason)
	}
	if r := s.refusalOf(n); r != nil && !r.Exited {
		f.Cause += " It cannot join yet: " + r.Reason + "."
		f.Advice = "Correct that, unless it is only a delay. The node then rejoins, and its replicas are rebuilt."
	}
	if !s.unavailable() {
		return f
	}
	f.Severity = Critical
	f.Advice = "It cannot rejoin until its shards have a quorum. If its original volume still exists, restart it " +
		"with that. "
	if stopped := s.nodes(func(n node) bool { return !n.responds() && !storageFault(n) }); len(stopped) > 0 {
		f.Advice += "Otherwise start the nodes that are down, which may be enough. Recover the shards only if " +
			"those nodes are lost, because a lock can then get a second holder."
		f.Commands = []string{command("recover", "--help")}
		return f
	}
	f.Advice += "Otherwise recover the shards from their newest replicas."
	f.Commands = []string{command("recover", "--unsafe")}
	return f
}

// quarantined reports the files that a node has set aside before it rejoined.
func quarantined(_ *State, n node) *Finding {
	q := n.status.GetQuarantine()
	if q == nil || !n.status.Reachable {
		return nil
	}
	return &Finding{
		Severity: Warning,
		Cause:    fmt.Sprintf("Node %s has rejoined without the data that is now in %s: %s.", n.Name, q.Path, q.Reason),
		Advice: "Find out what restored a data directory or lost its writes. Then move that subdirectory to your " +
			"archive, which ends this finding.",
	}
}
