package admincmd

import (
	"context"
	"math"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/teamfile"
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
matches a whole name, and * matches any characters, including slashes: 'ledger/*'
covers the prefix ledger/. Quote patterns, so that the shell does not expand them.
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
	c := &cobra.Command{
		Use:   "add PATTERN...",
		Short: "Reject fast acquires of the matching names",
		Long: cli.Example("mortise strict-only add 'ledger/*' 'tenant/*/billing'") +
			`Adds patterns and prints the resulting list. Gateways enforce them as soon as they
receive the change, and clients that use Redis directly after their next refresh.
A current fast holder of a matching name loses the lock at its next renewal.
` + cli.ExitCodes(69),
		Args: somePatterns,
	}
	return a.Change(c, settingsFlags, func(ctx context.Context, args []string) error {
		if err := CheckPatterns(args); err != nil {
			return err
		}
		a.warn("", teamfile.PatternWarnings(args...))
		for _, pattern := range args {
			if !strings.Contains(pattern, "*") {
				a.Logf("%s matches one lock; %s would match all names that start with it", cli.Quote(pattern),
					cli.Quote(pattern+"*"))
			}
		}
		return a.changePatterns(ctx, "reject", args,
			func(_ *placementv1.Map, k placement.Key) (*placementv1.Setting, error) {
				return placement.Listed(k), nil
			})
	})
}

func newStrictOnlyRm(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "rm PATTERN...",
		Short: "Remove strict-only patterns",
		Long: cli.Example("mortise strict-only rm 'ledger/*'") +
			`Removes patterns and prints the resulting list. Each must be spelled as in 'mortise
strict-only ls'. Names that match a remaining pattern stay strict-only.
` + cli.ExitCodes(66, 69),
		Args: somePatterns,
	}
	return a.Change(c, settingsFlags, func(ctx context.Context, args []string) error {
		return a.changePatterns(ctx, "stop rejecting", args, removePattern)
	})
}

var somePatterns = cli.RangeArgs(1, math.MaxInt, "at least one pattern")

func removePattern(m *placementv1.Map, k placement.Key) (*placementv1.Setting, error) {
	if !slices.Contains(m.Settings.GetStrictOnly().GetPatterns(), k.Name) {
		return nil, cli.Errorf(cli.NotFound, "mortise strict-only ls", "no strict-only pattern %s", cli.Quote(k.Name))
	}
	return placement.Absent(k), nil
}

// changePatterns applies the result of edit for each pattern. verb describes the effect on fast acquires.
func (a app) changePatterns(
	ctx context.Context, verb string, patterns []string,
	edit func(*placementv1.Map, placement.Key) (*placementv1.Setting, error),
) error {
	plan := verb + " fast acquires of names that match " + strings.Join(patterns, " or ")
	return a.changeSettings(ctx, plan, "mortise help strict-only", a.printStrictOnly,
		func(m *placementv1.Map) (settings []*placementv1.Setting, _ error) {
			for _, pattern := range AddPatterns(nil, patterns) {
				s, err := edit(m, placement.Key{Kind: placement.KindStrictOnly, Name: pattern})
				if err != nil {
					return nil, err
				}
				settings = append(settings, s)
			}
			return settings, nil
		})
}

// AddPatterns returns the sorted union of two lists of patterns.
func AddPatterns(current, args []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(current, args))))
}

// CheckPatterns validates new patterns from the command line.
func CheckPatterns(patterns []string) error {
	for _, pattern := range patterns {
		if err := teamfile.CheckPattern(pattern); err != nil {
			return cli.Usagef("mortise help strict-only", "strict-only %v", err)
		}
	}
	return nil
}
