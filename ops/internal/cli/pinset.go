package cli

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newPinSet(a *app) *cobra.Command {
	p := pinChange{app: a}
	var fallbacks []string
	var automatic bool
	c := &cobra.Command{
		Use:   "set PREFIX REGION",
		Short: "Give the names of a prefix a home region, and move them there",
		Long: example(`
			mortise pin set ledger/ us --dry-run
			mortise pin set ledger/ us --wait --reason audit
			mortise pin set ledger/ us --fallback eu,ap  # where they may go on if us is lost for good
			mortise pin set "" eu                        # the home of all names without another pin`) + `Gives names that begin with PREFIX a home, and moves those that exist there while they
are in use: holders keep their locks and tokens, waiters their places. It says how many
that are, and for how long each of them does not answer while it moves, before it asks.
A name that has not moved yet goes on where it is.

Callers near the new home get their locks faster from then on, all others wait for the
way there; mortise pin suggest knows what that makes on the whole. What is not named
stays as the pin had it, but for the reason, which is that of the last change; a fallback
that becomes the home changes places with the old one.

Nothing goes to a fallback by itself: mortise pin promote does it, if the home is lost for
good. With --automatic the cluster may choose another home by itself, where most callers
are, at most once an hour.
` + exits(66, 69),
		Args: exactArgs(2, "a prefix and a region"),
	}
	p.add(c)
	a.complete(c, a.called, a.regions)
	f := c.Flags()
	f.StringSliceVar(&fallbacks, "fallback", nil, "regions where the names may go on if their home is lost for good, the best first")
	f.BoolVar(&automatic, "automatic", false, "the cluster may choose another home by itself; --automatic=false: it may not")
	a.completeFlag(c, "fallback", a.regions)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		prefix, region := args[0], args[1]
		if err := checkPrefix(prefix); err != nil {
			return err
		}
		doing := "pin set " + typed(prefix) + " " + typed(region)
		m, err := a.placementMap(cmd.Context(), doing)
		if err != nil {
			return err
		}
		for _, r := range append([]string{region}, fallbacks...) {
			if err := knownRegion(m, r); err != nil {
				return err
			}
		}
		q := &placementv1.SetPinRequest{Prefix: prefix, Region: region, Actor: author(), Reason: p.reason}
		plan := fmt.Sprintf("this makes region %s the home of %s", region, namesOfPrefix(prefix))
		if old := pinOf(m, prefix); old != nil && old.Region != region {
			plan += ", in place of " + old.Region
		}
		if f.Changed("fallback") {
			q.Fallbacks = &placementv1.Fallbacks{Regions: fallbacks}
			plan += "; fallbacks: " + list(fallbacks)
		}
		if f.Changed("automatic") {
			q.Automatic = &automatic
			plan += map[bool]string{true: "; the cluster may choose another one by itself", false: "; the cluster chooses no other one by itself"}[automatic]
		}
		return p.carryOut(cmd, doing, plan, prefix, region, func(dry bool) (*placementv1.Rehoming, error) {
			q.DryRun = dry
			r, err := placing(cmd.Context(), a, doing, q, placementv1.PlacementServiceClient.SetPin)
			return r.GetMoves(), err
		})
	}
	return c
}

func newPinRm(a *app) *cobra.Command {
	p := pinChange{app: a}
	c := &cobra.Command{
		Use:   "rm PREFIX",
		Short: "Remove a pin, and move its names to where the next shorter one says",
		Long: example("mortise pin rm ledger/ --dry-run") + `Removes the pin of a prefix. Its names belong to the home of the next shorter pin from
then on, that of "" if there is no other, and move there as with mortise pin set. The
pin of "" can't be removed.
` + exits(66, 69),
		Args: exactArgs(1, "one prefix, as pin ls shows it"),
	}
	p.add(c)
	a.complete(c, a.pinned)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		prefix := args[0]
		doing := "pin rm " + typed(prefix)
		m, err := a.placementMap(cmd.Context(), doing)
		if err != nil {
			return err
		}
		if pinOf(m, prefix) == nil {
			return noPin(prefix)
		}
		if prefix == "" {
			return usagef(`mortise pin set "" REGION`, `the pin of "" can't be removed: all names need a home`)
		}
		next := placement.PinOf(m, prefix[:len(prefix)-1]) // none is longer, but for this one
		q := &placementv1.RemovePinRequest{Prefix: prefix, Actor: author(), Reason: p.reason}
		plan := fmt.Sprintf("this removes the pin of %s; region %s is the home of its names then, as the pin of %s says", typed(prefix), next.Region, typed(next.Prefix))
		return p.carryOut(cmd, doing, plan, prefix, next.Region, func(dry bool) (*placementv1.Rehoming, error) {
			q.DryRun = dry
			r, err := placing(cmd.Context(), a, doing, q, placementv1.PlacementServiceClient.RemovePin)
			return r.GetMoves(), err
		})
	}
	return c
}
