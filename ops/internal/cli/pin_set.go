package cli

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newPinSet(a *app) *cobra.Command {
	p := pinCommand{app: a}
	var fallbacks []string
	var automatic bool
	c := &cobra.Command{
		Use:   "set PREFIX REGION",
		Short: "Set the home region of a prefix and migrate its locks",
		Long: example(`
			mortise pin set ledger/ us --dry-run
			mortise pin set ledger/ us --wait --reason audit
			mortise pin set ledger/ us --fallback eu,ap  # candidates for promotion
			mortise pin set "" eu                        # change the default home region`) +
			`Sets the home region of locks whose names start with PREFIX, and migrates them
online. Holders keep their locks and fencing tokens, and waiters keep their queue
positions. Before asking for confirmation, shows the number of locks and the
estimated pause per lock. The old region serves each lock until it has migrated.

Clients outside the home region pay an extra round trip; 'mortise pin suggest'
estimates the net effect. Omitted flags keep their values, except --reason. If a
fallback becomes the home, the old home takes its place among the fallbacks.

Failover to a fallback is always manual; see 'mortise pin promote'. With
--automatic, the cluster may move the home closer to its clients, at most once an
hour.
` + exitCodesHelp(66, 69),
		Args: exactArgs(2, "a prefix and a region"),
	}
	p.add(c)
	a.complete(c, a.activePrefixes, a.regions)
	f := c.Flags()
	f.StringSliceVar(&fallbacks, "fallback", nil,
		"regions to promote if the home is permanently lost, in order of preference")
	f.BoolVar(&automatic, "automatic", false, "let the cluster change the home region based on traffic")
	a.completeFlag(c, "fallback", a.regions)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		prefix, region := args[0], args[1]
		if err := checkPrefix(prefix); err != nil {
			return err
		}
		op := "pin set " + shellQuote(prefix) + " " + shellQuote(region)
		m, err := a.visibleMap(cmd.Context(), op)
		if err != nil {
			return err
		}
		for _, r := range append([]string{region}, fallbacks...) {
			if err := checkRegion(m, r); err != nil {
				return err
			}
		}
		q := &placementv1.SetPinRequest{Prefix: prefix, Region: region, Actor: currentUser(), Reason: p.reason}
		plan := fmt.Sprintf("this will make region %s the home of %s", region, describePrefix(prefix))
		if old := pinOf(m, prefix); old != nil && old.Region != region {
			plan += ", replacing " + old.Region
		}
		if f.Changed("fallback") {
			q.Fallbacks = &placementv1.Fallbacks{Regions: fallbacks}
			plan += "; fallbacks: " + formatList(fallbacks)
		}
		if f.Changed("automatic") {
			q.Automatic = &automatic
			plan += fmt.Sprintf("; automatic: %t", automatic)
		}
		return p.run(cmd, op, plan, prefix, region, func(dry bool) (*placementv1.Rehoming, error) {
			q.DryRun = dry
			r, err := callPlacement(cmd.Context(), a, op, q, placementv1.PlacementServiceClient.SetPin)
			return r.GetMoves(), err
		})
	}
	return c
}

func newPinRm(a *app) *cobra.Command {
	p := pinCommand{app: a}
	c := &cobra.Command{
		Use:   "rm PREFIX",
		Short: "Remove a pin",
		Long: example("mortise pin rm ledger/ --dry-run") +
			`Removes the pin for a prefix. Its locks migrate to the home region of the longest
remaining pin that matches, as with 'mortise pin set'. The default pin, "", cannot
be removed.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one prefix"),
	}
	p.add(c)
	a.complete(c, a.pinnedPrefixes)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		prefix := args[0]
		op := "pin rm " + shellQuote(prefix)
		m, err := a.visibleMap(cmd.Context(), op)
		if err != nil {
			return err
		}
		if pinOf(m, prefix) == nil {
			return noPin(prefix)
		}
		if prefix == "" {
			return usagef(`mortise pin set "" REGION`, `the default pin "" cannot be removed`)
		}
		next := placement.PinOf(m, prefix[:len(prefix)-1]) // the longest remaining pin that matches
		q := &placementv1.RemovePinRequest{Prefix: prefix, Actor: currentUser(), Reason: p.reason}
		plan := fmt.Sprintf("this will remove the pin for %s; its locks will inherit region %s from the pin for %s",
			shellQuote(prefix), next.Region, shellQuote(next.Prefix))
		return p.run(cmd, op, plan, prefix, next.Region, func(dry bool) (*placementv1.Rehoming, error) {
			q.DryRun = dry
			r, err := callPlacement(cmd.Context(), a, op, q, placementv1.PlacementServiceClient.RemovePin)
			return r.GetMoves(), err
		})
	}
	return c
}
