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

// promotionRow is the documented JSON of names that go on elsewhere without what their
// old home knew.
type promotionRow struct {
	Prefix string `json:"prefix"`
	// Where the names go on.
	Region string `json:"region"`
	// Nothing was changed.
	DryRun bool `json:"dry_run"`
	// Shards that lose the names, and where these are.
	FromShards  []uint32 `json:"from_shards"`
	FromRegions []string `json:"from_regions"`
	// Nodes there that don't answer, of all that are there.
	SilentNodes []string `json:"silent_nodes"`
	Nodes       int      `json:"nodes"`
}

// elsewhere lists the shards outside of a region that have names of a pin, or are about
// to get some.
func elsewhere(m *placementv1.Map, prefix, region string) (ids []uint32) {
	names, _ := placement.PinnedNames(m, prefix)
	for _, s := range m.GetShards() {
		if s.Id != 0 && s.Region != region && placement.Concerns(m, s, names) {
			ids = append(ids, s.Id)
		}
	}
	return ids
}

// promotionOf finds out what a promotion is about; region may be empty. It rejects what
// would lose something without need.
func promotionOf(st *placementv1.ClusterStatusResponse, prefix, region string) (promotionRow, error) {
	r := promotionRow{Prefix: prefix, Region: region, FromShards: []uint32{}, FromRegions: []string{}, SilentNodes: []string{}}
	p := pinOf(st.Map, prefix)
	if p == nil {
		return r, noPin(prefix)
	}
	nodes, all := view(st)
	answers := func(region string) bool {
		return slices.ContainsFunc(nodes, func(n nodeRow) bool { return n.Region == region && n.Reachable })
	}
	if i := slices.IndexFunc(p.Fallbacks, answers); region == "" && i >= 0 {
		r.Region = p.Fallbacks[i]
	}
	if r.Region == "" && answers(p.Region) {
		return r, &Error{Kind: Failed, Err: fmt.Errorf("%s are in region %s, which answers: nothing needs to be lost", namesOfPrefix(prefix), p.Region),
			Next: "mortise pin set " + typed(prefix) + " REGION"}
	}
	if r.Region == "" {
		return r, usagef("mortise pin promote "+typed(prefix)+" REGION", "the pin of %s has no fallback that answers; say which region it shall be", typed(prefix))
	}
	if err := knownRegion(st.Map, r.Region); err != nil {
		return r, err
	}
	have := elsewhere(st.Map, prefix, r.Region)
	if len(have) == 0 {
		return r, &Error{Kind: Failed, Err: fmt.Errorf("%s are in region %s already", namesOfPrefix(prefix), r.Region), Next: "mortise pin ls"}
	}
	if all[0].Leader == "" {
		return r, &Error{Kind: Unreachable, Err: errors.New("the meta shard has no leader, and it must record where names go on; if most of its replicas are lost for good, too, it comes first"),
			Next: "mortise recover --shard 0"}
	}
	living := map[string]bool{}
	for _, s := range all[1:] {
		living[s.Region] = living[s.Region] || s.Leader != ""
	}
	for _, s := range all {
		if slices.Contains(have, s.ID) && !living[s.Region] {
			r.FromShards = append(r.FromShards, s.ID)
			if !slices.Contains(r.FromRegions, s.Region) {
				r.FromRegions = append(r.FromRegions, s.Region)
			}
		}
	}
	if len(r.FromShards) == 0 {
		i := slices.IndexFunc(all, func(s shardRow) bool { return slices.Contains(have, s.ID) })
		return r, &Error{Kind: Failed, Err: fmt.Errorf("%s are in region %s, which answers: they move from there with their holders, and nothing needs to be lost", namesOfPrefix(prefix), all[i].Region),
			Next: "mortise pin set " + typed(prefix) + " " + typed(r.Region)}
	}
	for _, n := range nodes {
		if slices.Contains(r.FromRegions, n.Region) {
			r.Nodes++
			if !n.Reachable {
				r.SilentNodes = append(r.SilentNodes, n.Name)
			}
		}
	}
	return r, nil
}

// String says what will be lost.
func (r promotionRow) String() string {
	return fmt.Sprintf(`%s are in region %s, where %d of %d nodes don't answer: %s.
If these can come back, stop here and start them, or wait for the network: nothing is lost then.
Else the names go on in region %s, where nobody has a copy of who held them. Every lock on
them is lost, and can be granted again while its holder believes in it, until that holder's
lease ends. Who waited must ask again. New tokens are higher than all old ones, so that
stores which check them reject the old holders`,
		namesOfPrefix(r.Prefix), list(r.FromRegions), len(r.SilentNodes), r.Nodes, strings.Join(r.SilentNodes, ", "), r.Region)
}

func newPinPromote(a *app) *cobra.Command {
	var yes, dryRun bool
	var cluster, reason string
	c := &cobra.Command{
		Use:   "promote PREFIX [REGION]",
		Short: "Let names go on elsewhere after their home was lost for good",
		Long: example(`
			mortise pin promote ledger/ --dry-run        # what would be lost; changes nothing
			mortise pin promote ledger/ us --reason flood`) + `Locks live in one region and have no copy elsewhere. While that region is only cut off, it
goes on serving those who reach it, and this command would make two holders of one lock:
wait, or bring it back. While it answers, mortise pin set moves names without any loss.

If it is lost for good, the names of a pin can go on in another region: the first of the
pin's fallbacks that answers, or the one that you name. Lost is who held them and who
waited. Holders of that time may go on to believe in their locks until their leases end:
wait for the longest TTL in use before you do this, if your stores check no tokens. New
tokens are higher than all that the old home gave out.

It asks twice; the second answer is the beginning of the cluster's id, which --cluster
gives in scripts. Each pin is promoted by itself. If the old home comes back after all, it
drops these names before it serves anything.
` + exits(66, 69),
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) < 1 || len(args) > 2 {
				return usagef(cmd.CommandPath()+" --help", "%s takes a prefix, and a region if it is to be another than the first fallback; it got %d", cmd.CommandPath(), len(args))
			}
			return nil
		},
	}
	a.reading(c)
	a.complete(c, a.pinned, a.regions)
	f := c.Flags()
	f.BoolVar(&dryRun, "dry-run", false, "change nothing, and say what would be lost")
	f.BoolVar(&yes, "yes", false, "do not ask the first question; alone it is not enough")
	f.StringVar(&cluster, "cluster", "", "answer to the second question: the first 8 digits of the cluster's id, or all")
	f.StringVar(&reason, "reason", "", "why, for those who read mortise pin ls")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		prefix, region := args[0], ""
		if len(args) > 1 {
			region = args[1]
		}
		doing := "pin promote " + typed(prefix)
		st, err := a.clusterStatus(cmd.Context(), doing)
		if err != nil {
			return err
		}
		r, err := promotionOf(st, prefix, region)
		if err != nil {
			return err
		}
		if r.DryRun = dryRun; dryRun {
			return a.promotion(r, r.String())
		}
		if err := a.confirm(cmd, yes, r.String()); err != nil {
			return err
		}
		if err := a.confirmCluster(cmd, st.Map.ClusterId, cluster, "mortise pin promote "+typed(prefix)+" --dry-run"); err != nil {
			return err
		}
		done, err := a.promote(cmd.Context(), doing, &placementv1.PromotePinRequest{Prefix: prefix, Region: r.Region, Actor: author(), Reason: reason})
		if err != nil {
			return orNext(err, "mortise cluster status")
		}
		r.Region, r.FromShards = done.Region, append([]uint32{}, done.FromShards...)
		return a.promotion(r, fmt.Sprintf("%s go on in region %s; %s lost them", namesOfPrefix(prefix), r.Region, shards(r.FromShards)))
	}
	return c
}

// silentFor is longer than a region must have been silent before names are taken from it.
const silentFor = 15 * time.Second

// promote asks for it, again while the region was heard of a moment ago: nobody answers
// there now, and people have confirmed it twice.
func (a *app) promote(ctx context.Context, doing string, q *placementv1.PromotePinRequest) (*placementv1.PromotePinResponse, error) {
	for end, told := time.Now().Add(silentFor), false; ; told = true {
		var answer error
		r, err := placing(ctx, a, doing, q, func(c placementv1.PlacementServiceClient, ctx context.Context, q *placementv1.PromotePinRequest, o ...grpc.CallOption) (r *placementv1.PromotePinResponse, _ error) {
			r, answer = c.PromotePin(ctx, q, o...)
			return r, answer
		})
		if status.Code(answer) != codes.FailedPrecondition || time.Now().After(end) {
			return r, err
		}
		if !told {
			a.sayf("waiting until the region has been silent for long enough")
		}
		if err := a.rest(ctx, lookEvery); err != nil {
			return nil, err
		}
	}
}

func (a *app) promotion(r promotionRow, text string) error {
	if a.output == "json" {
		return a.printJSON(r, "  ")
	}
	_, err := fmt.Fprintln(a.Out, text)
	return err
}
