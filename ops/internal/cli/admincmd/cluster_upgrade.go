package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/teamfile"
	"github.com/mortise-lock/mortise/placement"
	"github.com/spf13/cobra"
)

func newClusterUpgrade(a app) *cobra.Command {
	c := cli.Group("upgrade", "Check and finalize a rolling upgrade", "", `
		mortise cluster upgrade status
		mortise cluster upgrade finalize`,
		newUpgradeStatus(a), newUpgradeFinalize(a))
	c.Long += `
The cluster version determines what servers may write to their logs and disks. A new
build keeps to it, so old and new builds can run together, and servers can return to
the old build. Restart the servers one at a time, then finalize the upgrade to enable
the new build's features. After that the old build refuses to start.
` + cli.ExitCodes(69)
	return c
}

// upgradeStatus is the result of the upgrade commands.
type upgradeStatus struct {
	ClusterVersion uint32
	// TargetVersion is the newest version that any node supports.
	TargetVersion uint32
	// Blockers explain why TargetVersion cannot be finalized.
	Blockers []string
	Nodes    []nodeVersionRow
	// TokensJumpTo is set if the finalization will give fencing tokens more bits, as after a low --token-floor.
	TokensJumpTo uint64
	// Access describes the clients that gain access at the finalization.
	Access []string
}

// nodeVersionRow describes a node's build. Only Name is set for an unreachable node.
type nodeVersionRow struct {
	Name, Version     string
	MaxClusterVersion uint32
}

func (a app) upgradeStatus(ctx context.Context) (u upgradeStatus, _ error) {
	st, err := a.ClusterStatus(ctx)
	if err != nil {
		return u, err
	}
	u.ClusterVersion, u.TargetVersion = placement.VersionOf(st.Map), placement.UpgradeTarget(st)
	if u.TargetVersion > u.ClusterVersion {
		u.Blockers = placement.UpgradeBlockers(st, u.TargetVersion)
		u.TokensJumpTo = tokenJump(st)
		u.Access, err = a.accessGains(ctx, u)
		if err != nil {
			return u, err
		}
	}
	for _, n := range st.Nodes {
		u.Nodes = append(u.Nodes, nodeVersionRow{cli.NodeName(st.Map, n.Node), n.Version, n.MaxClusterVersion})
	}
	return u, nil
}

// accessGains describes the access that the finalization gives to the clients that match several identities.
func (a app) accessGains(ctx context.Context, u upgradeStatus) ([]string, error) {
	if u.ClusterVersion >= placement.UnionVersion || u.TargetVersion < placement.UnionVersion {
		return nil, nil
	}
	m, err := a.Map(ctx)
	if err != nil {
		return nil, err
	}
	if cli.Is(a.requireAdmin(ctx, m), cli.Denied) {
		return []string{"the clients of several teams may gain access; only an admin can list them"}, nil
	}
	doc := m.Settings.GetPolicy()
	return teamfile.DescribeShifts(doc,
		placement.WithTeams(doc, &placementv1.Map{Teams: m.Teams, ClusterVersion: u.TargetVersion})), nil
}

// accessNotice continues a sentence about the finalization.
func (u upgradeStatus) accessNotice() string {
	if u.Access == nil {
		return ""
	}
	return "\nthe grants of a client's teams will then add up:\n" + strings.TrimSuffix(marked("*", u.Access), "\n")
}

// tokenJump returns the token from which the shards will continue, if that more than doubles some counter, or else 0.
func tokenJump(st *placementv1.ClusterStatusResponse) uint64 {
	if placement.TokensFollowClock(st.Map) {
		return 0
	}
	_, now := placement.TokenEvidence(st)
	token, _ := placement.TokenAt(now, st.Map.TokenLead)
	for _, n := range st.Nodes {
		for _, r := range n.Replicas {
			if r.Shard != 0 && r.AppliedIndex != 0 && r.NextToken < token/2 {
				return token
			}
		}
	}
	return 0
}

func (u upgradeStatus) String() string {
	switch {
	case u.TargetVersion == u.ClusterVersion:
		return fmt.Sprintf("the cluster version is %d; there is no upgrade to finalize", u.ClusterVersion)
	case len(u.Blockers) > 0:
		return fmt.Sprintf("the cluster version is %d; version %d cannot be finalized yet:\n  %s%s",
			u.ClusterVersion, u.TargetVersion, strings.Join(u.Blockers, "\n  "), u.accessNotice())
	}
	return fmt.Sprintf("the cluster version is %d; version %d is ready for 'mortise cluster upgrade finalize'%s",
		u.ClusterVersion, u.TargetVersion, u.jumpNotice()+u.accessNotice())
}

func (u upgradeStatus) jumpNotice() string {
	if u.TokensJumpTo == 0 {
		return ""
	}
	return fmt.Sprintf("; fencing tokens will then jump to about %d, so stores must keep 16 digits", u.TokensJumpTo)
}

func newUpgradeStatus(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "Show the cluster version and each node's build",
		Long: cli.Example("mortise cluster upgrade status") +
			`Shows the cluster version, the newest version that each node's build supports, and
the nodes and gateways that keep an upgrade from being finalized. It also names the
clients that will gain access at the finalization.
` + cli.ExitCodes(69),
	}
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		u, err := a.upgradeStatus(ctx)
		if err != nil {
			return err
		}
		t := cli.NewTable("NODE BUILD MAX-CLUSTER-VERSION")
		for _, n := range u.Nodes {
			t.Add(n.Name, n.Version, cmp.Or(cli.If(n.MaxClusterVersion != 0, n.MaxClusterVersion), "unreachable"))
		}
		return a.Print(u, u, t)
	})
}

func newUpgradeFinalize(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "finalize",
		Short: "Raise the cluster version, which ends roll-backs",
		Long: cli.Example("mortise cluster upgrade finalize") +
			`Raises the cluster version to the newest that the nodes' build supports. This cannot
be undone: older builds no longer start, and only a new cluster can run them again;
see 'mortise cluster export --help'.

Every node must be running the new build; start or decommission one that is down.
So must every connected gateway. An older gateway that connects later exits.
` + cli.ExitCodes(69),
	}
	return a.Change(c, cli.ChangeFlags{Reason: cli.InHistory}, func(ctx context.Context, _ []string) error {
		const next = "mortise cluster upgrade status"
		u, err := a.upgradeStatus(ctx)
		switch {
		case err != nil:
			return err
		case len(u.Blockers) > 0:
			return cli.Failf(next, "%s: %v", a.Op, u)
		case u.TargetVersion == u.ClusterVersion:
			return a.Print(u, u)
		}
		if err := a.Confirm("this will raise the cluster version from %d to %d; the servers can then not be "+
			"rolled back%s", u.ClusterVersion, u.TargetVersion, u.jumpNotice()+u.accessNotice()); err != nil {
			return err
		}
		_, err = a.Driver.FinalizeUpgrade(ctx, &placementv1.FinalizeUpgradeRequest{Version: u.TargetVersion})
		if err != nil {
			return cli.WithHint(err, next)
		}
		u.ClusterVersion = u.TargetVersion
		return a.Printf(u, "the cluster version is now %d", u.ClusterVersion)
	})
}
