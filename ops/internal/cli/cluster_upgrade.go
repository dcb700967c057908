package cli

import (
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newClusterUpgrade(a *app) *cobra.Command {
	c := group("upgrade", "Check and finalize a rolling upgrade", "", `
		mortise cluster upgrade status
		mortise cluster upgrade finalize`,
		newUpgradeStatus(a), newUpgradeFinalize(a))
	c.Long += `
The cluster version determines what servers may write to their logs and disks. A new
build keeps to it, so old and new builds can run together, and servers can return to
the old build. Restart the servers one at a time, then finalize the upgrade to enable
the new build's features. After that the old build refuses to start.
` + exitCodesHelp(69)
	return c
}

// upgradeStatus is the JSON output of cluster upgrade status.
type upgradeStatus struct {
	ClusterVersion uint32 `json:"cluster_version"`
	// TargetVersion is the newest version that any node supports.
	TargetVersion uint32 `json:"target_version"`
	// Blockers explain why TargetVersion cannot be finalized.
	Blockers []string         `json:"blockers"`
	Nodes    []nodeVersionRow `json:"nodes"`
}

// nodeVersionRow describes a node's build. Only Name is set for an unreachable node.
type nodeVersionRow struct {
	Name              string `json:"name"`
	Version           string `json:"version"`
	MaxClusterVersion uint32 `json:"max_cluster_version"`
}

func upgradeStatusOf(st *placementv1.ClusterStatusResponse) upgradeStatus {
	u := upgradeStatus{
		ClusterVersion: placement.VersionOf(st.Map), TargetVersion: placement.UpgradeTarget(st), Blockers: []string{},
	}
	if u.TargetVersion > u.ClusterVersion {
		u.Blockers = append(u.Blockers, placement.UpgradeBlockers(st, u.TargetVersion)...)
	}
	for _, n := range st.Nodes {
		u.Nodes = append(u.Nodes, nodeVersionRow{nodeName(st.Map, n.Node), n.Version, n.MaxClusterVersion})
	}
	return u
}

func (u upgradeStatus) String() string {
	switch {
	case u.TargetVersion == u.ClusterVersion:
		return fmt.Sprintf("the cluster version is %d; there is no upgrade to finalize", u.ClusterVersion)
	case len(u.Blockers) > 0:
		return fmt.Sprintf("the cluster version is %d; version %d cannot be finalized yet:\n  %s",
			u.ClusterVersion, u.TargetVersion, strings.Join(u.Blockers, "\n  "))
	}
	return fmt.Sprintf("the cluster version is %d; version %d is ready for 'mortise cluster upgrade finalize'",
		u.ClusterVersion, u.TargetVersion)
}

func newUpgradeStatus(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "Show the cluster version and each node's build",
		Long: example("mortise cluster upgrade status") +
			`Shows the cluster version, the newest version that each node's build supports, and
the nodes and gateways that keep an upgrade from being finalized.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		st, err := a.clusterStatus(cmd.Context(), "cluster upgrade status")
		if err != nil {
			return err
		}
		u := upgradeStatusOf(st)
		var rows [][]string
		for _, n := range u.Nodes {
			supports := "unreachable"
			if n.MaxClusterVersion != 0 {
				supports = fmt.Sprint(n.MaxClusterVersion)
			}
			rows = append(rows, []string{n.Name, orDash(n.Version), supports})
		}
		if a.output != "json" {
			fmt.Fprintf(a.Out, "%v\n\n", u)
		}
		return a.print(u, "NODE BUILD MAX-CLUSTER-VERSION", rows)
	}
	return a.outputFlags(c)
}

func newUpgradeFinalize(a *app) *cobra.Command {
	var yes bool
	var reason string
	c := &cobra.Command{
		Use:   "finalize",
		Short: "Raise the cluster version, which ends roll-backs",
		Long: example("mortise cluster upgrade finalize") +
			`Raises the cluster version to the newest that the nodes' build supports. This cannot
be undone: older builds no longer start.

Every node must be running the new build; start or decommission one that is down.
So must every connected gateway. An older gateway that connects later exits.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	c.Flags().BoolVar(&yes, "yes", false, yesUsage)
	c.Flags().StringVar(&reason, "reason", "", reasonUsage)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		const op, next = "cluster upgrade finalize", "mortise cluster upgrade status"
		st, err := a.clusterStatus(cmd.Context(), op)
		if err != nil {
			return err
		}
		u := upgradeStatusOf(st)
		if len(u.Blockers) > 0 {
			return &Error{Kind: Failed, Err: fmt.Errorf("%s: %v", op, u), Next: next}
		}
		if u.TargetVersion == u.ClusterVersion {
			return a.printResult(u, u.String())
		}
		if err := a.confirm(cmd, yes, fmt.Sprintf("this will raise the cluster version from %d to %d; the servers "+
			"can then not be rolled back", u.ClusterVersion, u.TargetVersion)); err != nil {
			return err
		}
		q := &placementv1.FinalizeUpgradeRequest{Version: u.TargetVersion, Actor: currentUser(), Reason: reason}
		_, err = callPlacement(cmd.Context(), a, op, q, placementv1.PlacementServiceClient.FinalizeUpgrade)
		if err != nil {
			return withHint(err, next)
		}
		u.ClusterVersion = u.TargetVersion
		return a.printResult(u, fmt.Sprintf("the cluster version is now %d", u.ClusterVersion))
	}
	return a.outputFlags(c)
}
