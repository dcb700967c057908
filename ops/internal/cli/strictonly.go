package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newStrictOnly(a *app) *cobra.Command {
	c := group("strict-only", "Bar lock names from the fast tier", "admin", `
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

// strictOnlyList is the JSON output of the strict-only commands.
type strictOnlyList struct {
	Patterns []string `json:"patterns"`
}

func (a *app) printStrictOnly(s *placementv1.Settings) error {
	list := strictOnlyList{Patterns: append([]string{}, s.GetStrictOnly().GetPatterns()...)}
	var rows [][]string
	for _, pattern := range list.Patterns {
		rows = append(rows, []string{pattern})
	}
	return a.print(list, "PATTERN", rows)
}

func newStrictOnlyLs(a *app) *cobra.Command {
	return a.outputFlags(&cobra.Command{
		Use:   "ls",
		Short: "List the strict-only patterns",
		Long: example("mortise strict-only ls") +
			"Lists the patterns of the names that cannot be acquired in the fast tier.\n" + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			m, err := a.placementMap(cmd.Context(), "strict-only ls")
			if err != nil {
				return err
			}
			return a.printStrictOnly(m.Settings)
		},
	})
}

func newStrictOnlyAdd(a *app) *cobra.Command {
	return a.strictOnlyChange(&cobra.Command{
		Use:   "add PATTERN...",
		Short: "Reject fast acquires of the matching names",
		Long: example("mortise strict-only add 'ledger/*' 'tenant/*/billing'") +
			`Adds patterns and prints the resulting list. Gateways enforce them as soon as they
receive the change, and clients that use Redis directly after their next refresh.
A current fast holder of a matching name loses the lock at its next renewal.
` + exitCodesHelp(69),
	}, "reject", addPatterns)
}

func newStrictOnlyRm(a *app) *cobra.Command {
	return a.strictOnlyChange(&cobra.Command{
		Use:   "rm PATTERN...",
		Short: "Remove strict-only patterns",
		Long: example("mortise strict-only rm 'ledger/*'") +
			`Removes patterns and prints the resulting list. Each must be spelled as in 'mortise
strict-only ls'. Names that match a remaining pattern stay strict-only.
` + exitCodesHelp(66, 69),
	}, "stop rejecting", removePatterns)
}

// A patternEdit combines the current patterns with a command's arguments. It does not modify either.
type patternEdit func(current, args []string) ([]string, error)

func addPatterns(current, args []string) ([]string, error) {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(current, args)))), nil
}

func removePatterns(current, args []string) ([]string, error) {
	for _, pattern := range args {
		if !slices.Contains(current, pattern) {
			return nil, &Error{
				Kind: NotFound, Err: fmt.Errorf("no strict-only pattern %s", shellQuote(pattern)),
				Next: "mortise strict-only ls",
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(current), func(p string) bool { return slices.Contains(args, p) }), nil
}

// strictOnlyChange completes a command that edits the patterns. verb describes the effect on fast acquires.
func (a *app) strictOnlyChange(c *cobra.Command, verb string, edit patternEdit) *cobra.Command {
	var yes bool
	var reason string
	a.outputFlags(c)
	c.Flags().StringVar(&reason, "reason", "", reasonUsage)
	c.Flags().BoolVar(&yes, "yes", false, yesUsage)
	c.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return usagef(cmd.CommandPath()+" 'ledger/*'", "%s takes at least one pattern", cmd.CommandPath())
		}
		return checkPatterns(args)
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		plan := fmt.Sprintf("this will %s fast acquires of names that match %s", verb, strings.Join(args, " or "))
		if err := a.confirm(cmd, yes, plan); err != nil {
			return err
		}
		settings, err := a.editStrictOnly(cmd.Context(), "strict-only "+cmd.Name(), reason, edit, args)
		if err != nil {
			return err
		}
		return a.printStrictOnly(settings)
	}
	return c
}

// checkPatterns validates patterns from the command line, where repetitions are harmless.
func checkPatterns(patterns []string) error {
	distinct, _ := addPatterns(nil, patterns)
	if err := placement.CheckStrictOnly(distinct); err != nil {
		return usagef("mortise help strict-only", "%v", err)
	}
	return nil
}

func (a *app) editStrictOnly(
	ctx context.Context, op, reason string, edit patternEdit, args []string,
) (*placementv1.Settings, error) {
	r, err := a.updateSettings(ctx, op, reason, false, func(s *placementv1.Settings) (*placementv1.Settings, error) {
		patterns, err := edit(s.GetStrictOnly().GetPatterns(), args)
		return &placementv1.Settings{StrictOnly: &placementv1.StrictOnly{Patterns: patterns}}, err
	})
	return r.GetSettings(), err
}
