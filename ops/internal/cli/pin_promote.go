package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// promotionRow is the JSON output of pin promote.
type promotionRow struct {
	Prefix string `json:"prefix"`
	// Region is the new home region.
	Region string `json:"region"`
	DryRun bool   `json:"dry_run"`
	// FromShards lose ownership of the names. FromRegions are their regions.
	FromShards  []uint32 `json:"from_shards"`
	FromRegions []string `json:"from_regions"`
	// UnreachableNodes lists the unreachable nodes in FromRegions. Nodes counts all nodes in those regions.
	UnreachableNodes []string `json:"unreachable_nodes"`
	Nodes            int      `json:"nodes"`
}

// ownersOutside returns the shards outside region that own, or are importing, names of the pin.
func ownersOutside(m *placementv1.Map, prefix, region string) (ids []uint32) {
	names, _ := placement.PinnedNames(m, prefix)
	for _, s := range m.GetShards() {
		if s.Id != 0 && s.Region != region && placement.OwnsOrMigrates(m, s, names) {
			ids = append(ids, s.Id)
		}
	}
	return ids
}

// planPromotion plans a promotion to region or, if that is empty, to the first reachable fallback. It fails if
// the old home is still available, because a migration then avoids the data loss.
func planPromotion(st *placementv1.ClusterStatusResponse, prefix, region string) (promotionRow, error) {
	r := promotionRow{
		Prefix: prefix, Region: region, FromShards: []uint32{}, FromRegions: []string{}, UnreachableNodes: []string{},
	}
	p := pinOf(st.Map, prefix)
	if p == nil {
		return r, noPin(prefix)
	}
	nodes, all := statusRows(st)
	reachable := func(region string) bool {
		return slices.ContainsFunc(nodes, func(n nodeRow) bool { return n.Region == region && n.Reachable })
	}
	if i := slices.IndexFunc(p.Fallbacks, reachable); region == "" && i >= 0 {
		r.Region = p.Fallbacks[i]
	}
	if r.Region == "" && reachable(p.Region) {
		return r, &Error{
			Kind: Failed,
			Err: fmt.Errorf("%s are in region %s, which is reachable; migrate them instead, without data loss",
				describePrefix(prefix), p.Region),
			Next: "mortise pin set " + shellQuote(prefix) + " REGION",
		}
	}
	if r.Region == "" {
		return r, usagef("mortise pin promote "+shellQuote(prefix)+" REGION",
			"the pin for %s has no reachable fallback; specify a region", shellQuote(prefix))
	}
	if err := checkRegion(st.Map, r.Region); err != nil {
		return r, err
	}
	have := ownersOutside(st.Map, prefix, r.Region)
	if len(have) == 0 {
		return r, &Error{
			Kind: Failed, Err: fmt.Errorf("%s are already in region %s", describePrefix(prefix), r.Region),
			Next: "mortise pin ls",
		}
	}
	if all[0].Leader == "" {
		return r, &Error{
			Kind: Unreachable,
			Err: errors.New("promotion requires the meta shard, which has no leader; if it has permanently lost " +
				"quorum, recover it first"),
			Next: "mortise recover --shard 0",
		}
	}
	available := map[string]bool{}
	for _, s := range all[1:] {
		available[s.Region] = available[s.Region] || s.Leader != ""
	}
	for _, s := range all {
		if slices.Contains(have, s.ID) && !available[s.Region] {
			r.FromShards = append(r.FromShards, s.ID)
			if !slices.Contains(r.FromRegions, s.Region) {
				r.FromRegions = append(r.FromRegions, s.Region)
			}
		}
	}
	if len(r.FromShards) == 0 {
		i := slices.IndexFunc(all, func(s shardRow) bool { return slices.Contains(have, s.ID) })
		return r, &Error{
			Kind: Failed,
			Err: fmt.Errorf("%s are in region %s, which is reachable; migrate them instead, without data loss",
				describePrefix(prefix), all[i].Region),
			Next: "mortise pin set " + shellQuote(prefix) + " " + shellQuote(r.Region),
		}
	}
	for _, n := range nodes {
		if slices.Contains(r.FromRegions, n.Region) {
			r.Nodes++
			if !n.Reachable {
				r.UnreachableNodes = append(r.UnreachableNodes, n.Name)
			}
		}
	}
	return r, nil
}

// String returns the data loss warning.
func (r promotionRow) String() string {
	return fmt.Sprintf(`%s are in region %s, where %d of %d nodes are unreachable: %s.
If these nodes can be restarted or reconnected, do that instead: it loses no data.
WARNING: promoting region %s discards all holders and waiters of these locks. A lock can
have two holders until the old holder's lease expires, and waiters must retry. New fencing
tokens exceed all old ones, so stores that check tokens will reject the old holders.`,
		describePrefix(r.Prefix), formatList(r.FromRegions), len(r.UnreachableNodes), r.Nodes,
		strings.Join(r.UnreachableNodes, ", "), r.Region)
}

func newPinPromote(a *app) *cobra.Command {
	var yes, dryRun bool
	var cluster, reason string
	c := &cobra.Command{
		Use:   "promote PREFIX [REGION]",
		Short: "Fail over a pin after permanent loss of its home region (unsafe)",
		Long: example(`
			mortise pin promote ledger/ --dry-run        # preview the data loss
			mortise pin promote ledger/ us --reason flood`) +
			`Assigns a pin's locks to REGION, or to its first reachable fallback, after the home
region is permanently lost. Locks are not replicated across regions, so all their
holders and waiters are discarded. Each pin is promoted separately.

Do not promote if the home region is only partitioned: it keeps serving its local
clients, and a lock could have two holders. If the region is reachable, use 'mortise
pin set', which loses nothing.

Old holders may keep working until their leases expire. New fencing tokens exceed
all old ones; if your stores do not check tokens, first wait for the longest session
TTL in use. If the old region returns, it drops these locks before serving requests.

Asks for confirmation and then for the cluster ID. In scripts, pass --yes and
--cluster.
` + exitCodesHelp(66, 69),
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) < 1 || len(args) > 2 {
				return usagef(cmd.CommandPath()+" --help", "%s takes a prefix and an optional region, got %s",
					cmd.CommandPath(), plural(len(args), "argument"))
			}
			return nil
		},
	}
	a.outputFlags(c)
	a.complete(c, a.pinnedPrefixes, a.regions)
	f := c.Flags()
	f.BoolVar(&dryRun, "dry-run", false, "preview the data loss without changing anything")
	f.BoolVar(&yes, "yes", false, "skip the first confirmation; --cluster skips the second")
	f.StringVar(&cluster, "cluster", "", "confirm with the cluster ID, or at least its first 8 digits")
	f.StringVar(&reason, "reason", "", "reason, shown in 'mortise pin ls'")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		prefix, region := args[0], ""
		if len(args) > 1 {
			region = args[1]
		}
		op := "pin promote " + shellQuote(prefix)
		st, err := a.clusterStatus(cmd.Context(), op)
		if err != nil {
			return err
		}
		r, err := planPromotion(st, prefix, region)
		if err != nil {
			return err
		}
		if r.DryRun = dryRun; dryRun {
			return a.printResult(r, r.String())
		}
		if err := a.confirm(cmd, yes, r.String()); err != nil {
			return err
		}
		next := "mortise pin promote " + shellQuote(prefix) + " --dry-run"
		if err := a.confirmCluster(cmd, st.Map.ClusterId, cluster, next); err != nil {
			return err
		}
		done, err := callOnLostRegion(cmd.Context(), a, op, &placementv1.PromotePinRequest{
			Prefix: prefix, Region: r.Region, Actor: currentUser(), Reason: reason,
		}, placementv1.PlacementServiceClient.PromotePin)
		if err != nil {
			return withHint(err, "mortise cluster status")
		}
		r.Region, r.FromShards = done.Region, append([]uint32{}, done.FromShards...)
		return a.printResult(r, fmt.Sprintf("%s are now served by region %s; their state on %s was discarded",
			describePrefix(prefix), r.Region, formatShards(r.FromShards)))
	}
	return c
}

// lostRegionRetryTimeout exceeds the time that a region must be down before the server considers it lost.
const lostRegionRetryTimeout = 15 * time.Second

// callOnLostRegion is like callPlacement, and also retries while the server rejects the request because the lost
// region's last heartbeat is too recent.
func callOnLostRegion[Q, R any](
	ctx context.Context, a *app, op string, q Q,
	send func(placementv1.PlacementServiceClient, context.Context, Q, ...grpc.CallOption) (R, error),
) (R, error) {
	for end, reported := time.Now().Add(lostRegionRetryTimeout), false; ; reported = true {
		var rpcErr error
		r, err := callPlacement(ctx, a, op, q, func(c placementv1.PlacementServiceClient, ctx context.Context,
			q Q, o ...grpc.CallOption) (r R, _ error) {
			r, rpcErr = send(c, ctx, q, o...)
			return r, rpcErr
		})
		if status.Code(rpcErr) != codes.FailedPrecondition || time.Now().After(end) {
			return r, err
		}
		if !reported {
			a.logf("waiting for the old region's heartbeats to time out")
		}
		if err := a.sleep(ctx, pollInterval); err != nil {
			return r, err
		}
	}
}
