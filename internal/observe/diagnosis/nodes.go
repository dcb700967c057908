package diagnosis

import (
	"fmt"
	"slices"
	"time"
)

const (
	// slowSync is the median fsync latency from which a disk is reported.
	slowSync = 100 * time.Millisecond
	// A disk is reported with less than warningSpace bytes free. The finding is critical if most nodes of the region
	// have less than criticalSpace, which is twice the space at which a leader rejects new locks.
	warningSpace, criticalSpace = 2 << 30, 512 << 20
)

// eachNode returns a rule that applies check to every node.
func eachNode(check func(*State, node) *Finding) rule {
	return func(s *State) (found []Finding) {
		for _, n := range s.nodes(anyNode) {
			if f := check(s, n); f != nil {
				f.Object, f.Nodes = n.Name, []string{n.Name}
				found = append(found, *f)
			}
		}
		return found
	}
}

func writesFailing(_ *State, n node) *Finding {
	if n.status.GetWriteError() == "" {
		return nil
	}
	return &Finding{
		Severity: Critical,
		Cause:    fmt.Sprintf("Writes to the data directory of node %s fail: %s.", n.Name, n.status.WriteError),
		Advice: "Make the directory writable again, without deleting anything in it. Until then the node cannot " +
			"compact its log, and it exits if a write to the log fails.",
		Commands: []string{command("node show", "", n.Name)},
	}
}

func diskFull(_ *State, n node) *Finding {
	if !n.status.GetLowOnSpace() {
		return nil
	}
	f := &Finding{
		Severity: Warning,
		Cause:    fmt.Sprintf("The disk of node %s is nearly full (%d MiB free)", n.Name, n.status.DiskFreeBytes>>20),
		Advice:   "Free some space or grow the volume. Delete no file in the data directory.",
		Commands: []string{command("node show", "", n.Name)},
	}
	if slices.ContainsFunc(n.status.Replicas, isLeader) {
		f.Severity = Critical
		f.Cause += ", and no other node has taken over its shards, which reject new locks."
	} else {
		f.Cause += ", so it leads no shard, and exits if a write fails."
	}
	return f
}

// diskFilling warns before diskFull. The disks of a cluster tend to fill together, and no node can then take over the
// shards of another.
func diskFilling(s *State, n node) *Finding {
	if !n.hasLessSpace(warningSpace) || n.status.LowOnSpace {
		return nil
	}
	f := &Finding{
		Severity: Warning,
		Cause:    fmt.Sprintf("The disk of node %s has only %d MiB free", n.Name, n.status.DiskFreeBytes>>20),
		Advice:   "Free some space or grow the volume. Delete no file in the data directory.",
		Commands: []string{command("node show", "", n.Name)},
	}
	region := s.nodes(func(o node) bool { return o.Region == n.Region && o.responds() })
	short := s.nodes(func(o node) bool { return o.Region == n.Region && o.hasLessSpace(criticalSpace) })
	if n.hasLessSpace(criticalSpace) && len(short) > len(region)/2 {
		f.Severity = Critical
		f.Cause += ", and most disks of its region are nearly full, so new locks will soon be rejected"
	}
	f.Cause += "."
	return f
}

// hasLessSpace reports whether the free space of the node's disk is known, and below the given number of bytes.
func (n node) hasLessSpace(bytes uint64) bool {
	free := n.status.GetDiskFreeBytes()
	return free < bytes && (free > 0 || n.status.GetLowOnSpace())
}

func nodeStopping(s *State, n node) *Finding {
	if !n.status.GetStopping() || n.status.Leaving || n.status.NotReady == "" {
		return nil
	}
	f := &Finding{
		Severity: Critical, Cause: fmt.Sprintf("Node %s has received SIGTERM: %s.", n.Name, n.status.NotReady),
		Advice:   "Start the nodes that are down, or add new ones, before its supervisor kills it.",
		Commands: []string{command("cluster status", "")},
	}
	if s.Cluster.Health.BalancerPaused {
		f.Advice += " New nodes receive no replicas until the balancer is resumed."
	}
	return f
}

// nodeNotReady covers the reasons that a node gives itself. The other reasons of health.Verdict have their own rules.
func nodeNotReady(s *State, n node) *Finding {
	if n.status.GetNotReady() == "" || s.unavailable() || s.hasLinkFailure() || s.keysClash() ||
		nodeStopping(s, n) != nil || s.expiredCertificate(s.serverOf(n)) != nil {
		return nil
	}
	return &Finding{
		Severity: Warning, Cause: fmt.Sprintf("Node %s is not ready: %s.", n.Name, n.status.NotReady),
		Advice:   "Read the node's log, unless it is just starting or stopping.",
		Commands: []string{command("node show", "", n.Name)},
	}
}

// slowDisk covers the disks that make no node slow, because those of its peers are no better.
func slowDisk(s *State, n node) *Finding {
	median := (time.Duration(n.status.GetFsyncP50Us()) * time.Microsecond).Round(time.Millisecond)
	if median < slowSync || s.slownessOf(n) != nil {
		return nil
	}
	return &Finding{
		Severity: Warning,
		Cause:    fmt.Sprintf("The disk of node %s is slow: the median fsync takes %v.", n.Name, median),
		Advice:   "Look for another process on the same disk, or an exhausted IOPS allowance.",
		Commands: []string{command("node show", "", n.Name)},
	}
}

// formatLong formats a duration in days, hours or minutes, rounded down.
func formatLong(d time.Duration) string {
	switch hours := int(d.Hours()); {
	case hours >= 48:
		return plural(hours/24, "day")
	case hours >= 2:
		return plural(hours, "hour")
	case d < time.Minute:
		return plural(int(d.Seconds()), "second")
	}
	return plural(int(d.Minutes()), "minute")
}

func plural(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}
