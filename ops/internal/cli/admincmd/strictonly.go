package admincmd

import (
	"context"
	"math"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
	"github.com/spf13/cobra"
)

func newStrictOnly(a app) *cobra.Command {
	c := cli.Group("strict-only", "Bar lock names from the fast tier", "admin", `
		mortise strict-only ls
		mortise strict-only add 'ledger/*' --reason payments
		mortise strict-only rm 'ledger/*'`,
		newStrictOnlyLs(a), newStrictOnlyAdd(a), newStrictOnlyRm(a))
	c.Long += `
A fast lock can have two holders after a failover. A strict-only pattern keeps a
client from choosing that tier for locks that protect correctness. A pattern
matches a whole name, and * matches any characters, including slashes. Quote
patterns, so that the shell does not expand them.
`
	return c
}

func (a app) printStrictOnly(s *placementv1.Settings) error {
	t, patterns := cli.NewTable("PATTERN"), s.GetStrictOnly().GetPatterns()
	for _, pattern := range patterns {
		t.Add(pattern)
	}
	return a.Print(cli.Object{"patterns": patterns}, t)
}

func newStrictOnlyLs(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List the strict-only patterns",
		Long: cli.Example("mortise strict-only ls") +
			"Lists the patterns of the names that cannot be acquired in the fast tier.\n" + cli.ExitCodes(69),
	}
	return a.settingsListing(c, a.printStrictOnly)
}

func newStrictOnlyAdd(a app) *cobra.Command {
	return a.strictOnlyChange(&cobra.Command{
		Use:   "add PATTERN...",
		Short: "Reject fast acquires of the matching names",
		Long: cli.Example("mortise strict-only add 'ledger/*' 'tenant/*/billing'") +
			`Adds patterns and prints the resulting list. Gateways enforce them as soon as they
receive the change, and clients that use Redis directly after their next refresh.
A current fast holder of a matching name loses the lock at its next renewal.
` + cli.ExitCodes(69),
	}, "reject", AddPatterns)
}

func newStrictOnlyRm(a app) *cobra.Command {
	return a.strictOnlyChange(&cobra.Command{
		Use:   "rm PATTERN...",
		Short: "Remove strict-only patterns",
		Long: cli.Example("mortise strict-only rm 'ledger/*'") +
			`Removes patterns and prints the resulting list. Each must be spelled as in 'mortise
strict-only ls'. Names that match a remaining pattern stay strict-only.
` + cli.ExitCodes(66, 69),
	}, "stop rejecting", removePatterns)
}

// A patternEdit combines the current patterns with a command's arguments. It does not modify either.
type patternEdit func(current, args []string) ([]string, error)

// AddPatterns returns the sorted union of two lists of patterns. It never fails.
func AddPatterns(current, args []string) ([]string, error) {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(current, args)))), nil
}

func removePatterns(current, args []string) ([]string, error) {
	for _, pattern := range args {
		if !slices.Contains(current, pattern) {
			return nil, cli.Errorf(cli.NotFound, "mortise strict-only ls", "no strict-only pattern %s",
				cli.Quote(pattern))
		}
	}
	return slices.DeleteFunc(slices.Clone(current), func(p string) bool { return slices.Contains(args, p) }), nil
}

// strictOnlyChange completes a command that edits the patterns. verb describes the effect on fast acquires.
func (a app) strictOnlyChange(c *cobra.Command, verb string, edit patternEdit) *cobra.Command {
	c.Args = cli.RangeArgs(1, math.MaxInt, "at least one pattern")
	return a.Change(c, settingsFlags, func(ctx context.Context, args []string) error {
		if err := CheckPatterns(args); err != nil {
			return err
		}
		plan := verb + " fast acquires of names that match " + strings.Join(args, " or ")
		return a.changeSettings(ctx, plan, a.printStrictOnly,
			func(s *placementv1.Settings) (*placementv1.Settings, error) {
				patterns, err := edit(s.GetStrictOnly().GetPatterns(), args)
				return &placementv1.Settings{StrictOnly: &placementv1.StrictOnly{Patterns: patterns}}, err
			})
	})
}

// CheckPatterns validates patterns from the command line, where repetitions are harmless.
func CheckPatterns(patterns []string) error {
	distinct, _ := AddPatterns(nil, patterns)
	if err := placement.CheckStrictOnly(distinct); err != nil {
		return cli.Usagef("mortise help strict-only", "%v", err)
	}
	return nil
}
