package diagnosis

import (
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// pausesOf returns a node's report that its process mostly does not run, or nil. Such a node is late on all links, so
// their state says nothing about the network. If its status is late too, its beacons have the report.
func (s *State) pausesOf(n node) *placementv1.Slowness {
	report := n.status.GetSlowness()
	if !n.responds() {
		for _, w := range s.witnesses() {
			if l := w.link(n); millis(l.GetGossipSilentMs()) < beaconSilence && (!failed(l) || unanswered(l)) &&
				report == nil {
				report = l.GetBeacon().GetSlowness()
			}
		}
	}
	if report.GetDisk() {
		return nil
	}
	return report
}

// pausingNode reports a node whose process runs for only a part of the time.
func pausingNode(s *State, n node) *Finding {
	report := s.pausesOf(n)
	if report == nil {
		return nil
	}
	f := &Finding{
		Severity: s.outageSeverity(),
		Cause: fmt.Sprintf("Node %s is slow: its process is paused for %d%% of the time",
			n.Name, report.LostPercent),
		Advice:   "Remove that cause on its host.",
		Commands: []string{command("node show", "", n.Name)},
	}
	if report.Cause != "" {
		f.Cause += ", because " + report.Cause + "."
	} else {
		f.Cause += ", for a reason that it cannot see."
		f.Advice = "Look for a debugger, a frozen cgroup, or a hypervisor that pauses its host."
	}
	if slices.ContainsFunc(n.status.GetReplicas(), isLeader) {
		f.Cause += " It still leads shards."
	}
	return f
}

func isLeader(r *placementv1.ReplicaStatus) bool { return r.Role == "LEADER" }
