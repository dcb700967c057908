package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

// A Runner executes a command with its positional arguments.
type Runner func(ctx context.Context, args []string) error

const defaultTimeout = 10 * time.Second

// Request completes a command that calls the cluster. It adds --request-timeout, unless c has its own.
func (a *App) Request(c *cobra.Command, run Runner) *cobra.Command {
	if c.Flag("request-timeout") == nil {
		c.Flags().Duration("request-timeout", defaultTimeout, "timeout for each request")
	}
	c.RunE = func(cmd *cobra.Command, args []string) error { return run(cmd.Context(), args) }
	return c
}

// OutputFlag adds --output, which selects the format of Print.
func (a *App) OutputFlag(c *cobra.Command) *cobra.Command {
	c.Flags().StringVarP(&a.output, "output", "o", "table", "output format: table or json")
	return c
}

// Query completes a command that calls the cluster and prints a result.
func (a *App) Query(c *cobra.Command, run Runner) *cobra.Command {
	return a.Request(a.OutputFlag(c), run)
}

// Listing completes a query that --watch can repeat.
func (a *App) Listing(c *cobra.Command, run Runner) *cobra.Command {
	var interval time.Duration
	c.Flags().DurationVarP(&interval, "watch", "w", 0, "poll at this interval and print the output whenever it changes")
	c.Flag("watch").NoOptDefVal = "2s"
	checkRange(c, "watch", &interval, 100*time.Millisecond, 0)
	return a.Query(c, func(ctx context.Context, args []string) error {
		if interval == 0 {
			return run(ctx, args)
		}
		return a.watch(ctx, interval, func() error { return run(ctx, args) })
	})
}

// ChangeFlags selects the flags of a Change. Those with an empty description are omitted.
type ChangeFlags struct {
	// Reason says where --reason is recorded.
	Reason string
	// Wait is the condition for which --wait waits.
	Wait string
	// DryRun describes --dry-run.
	DryRun string
	// Unsafe adds --cluster, for ConfirmDataLoss.
	Unsafe bool
	// NoResult omits --output from a command that prints only to stderr.
	NoResult bool
}

// Values of ChangeFlags.Reason.
const (
	InHistory  = "recorded in the balancer's history"
	InAuditLog = "recorded in the gateway's audit log"
)

// Change completes a command that changes the cluster. run must call Confirm first.
func (a *App) Change(c *cobra.Command, flags ChangeFlags, run Runner) *cobra.Command {
	f := c.Flags()
	f.BoolVar(&a.yes, "yes", false, "skip the confirmation prompt; required without a terminal")
	if flags.Unsafe {
		f.Lookup("yes").Usage = "skip the first confirmation; --cluster skips the second"
		f.StringVar(&a.confirmed, "cluster", "", "confirm with the cluster ID, or at least its first 8 digits")
	}
	if flags.Reason != "" {
		f.StringVar(&a.Reason, "reason", "", "reason, "+flags.Reason)
	}
	if flags.Wait != "" {
		a.WaitFlag(c, flags.Wait)
	}
	if flags.DryRun != "" {
		f.BoolVar(&a.DryRun, "dry-run", false, flags.DryRun)
	}
	if !flags.NoResult {
		a.OutputFlag(c)
	}
	return a.Request(c, run)
}

// Group returns a command that only contains subcommands.
func Group(use, short, id, examples string, children ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{
		Use: use, Short: short, Long: Example(examples) + short + ".\n", GroupID: id, RunE: groupOnly,
		Args: cobra.ArbitraryArgs,
	}
	addCommands(c, children...)
	return c
}

// synonyms has the aliases of the verbs that several nouns share.
var synonyms = map[string][]string{"ls": {"list"}, "rm": {"remove"}, "remove": {"rm"}}

// addCommands adds subcommands, which take no arguments unless they declare some.
func addCommands(parent *cobra.Command, children ...*cobra.Command) {
	for _, c := range children {
		if c.Args == nil {
			c.Args = ExactArgs(0, "no arguments")
		}
		c.Aliases = synonyms[c.Name()]
		parent.AddCommand(c)
	}
}

// Example formats the Examples section that begins a help text.
func Example(text string) string {
	var b strings.Builder
	b.WriteString("Examples:\n")
	for line := range strings.SplitSeq(strings.Trim(text, "\n"), "\n") {
		b.WriteString("  " + strings.TrimLeft(line, "\t") + "\n")
	}
	return b.String() + "\n"
}

// ExactArgs is RangeArgs for a fixed number of arguments.
func ExactArgs(n int, description string) cobra.PositionalArgs { return RangeArgs(n, n, description) }

// RangeArgs is like cobra.RangeArgs, but returns a usage error that describes the expected arguments.
func RangeArgs(low, high int, description string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < low || len(args) > high {
			err := fmt.Errorf("%s takes %s, got %s", cmd.CommandPath(), description, Plural(len(args), "argument"))
			return &Error{Kind: Usage, Err: err, Next: cmd.CommandPath() + " --help", extraArgs: len(args) > high}
		}
		return nil
	}
}

// addCheck adds a validation that precedes the command's Runner.
func addCheck(c *cobra.Command, check func() error) {
	earlier := c.PreRunE
	c.PreRunE = func(cmd *cobra.Command, args []string) error {
		if earlier != nil {
			return cmp.Or(earlier(cmd, args), check())
		}
		return check()
	}
}

// IfGiven calls f before the command's Runner if the flag is on the command line.
func IfGiven(c *cobra.Command, name string, f func() error) {
	addCheck(c, func() error {
		if !c.Flags().Changed(name) {
			return nil
		}
		return f()
	})
}

// Require makes flags mandatory, and returns c. They must be part of c.Use, which the error suggests.
func Require(c *cobra.Command, names ...string) *cobra.Command {
	for _, name := range names {
		f := c.Flag(name)
		f.Usage += " (required)"
		unset := f.Value.String()
		addCheck(c, func() error {
			if f.Value.String() == unset {
				return Usagef(c.Parent().CommandPath()+" "+c.Use, "--%s is required", name)
			}
			return nil
		})
	}
	return c
}

type number interface{ int | uint32 | time.Duration }

// Bounded adds a flag whose value, if it is given, must be at least low, and at most high unless that is 0. *p is
// its default.
func Bounded[T number](c *cobra.Command, p *T, name string, low, high T, usage string) *T {
	switch p := any(p).(type) {
	case *int:
		c.Flags().IntVar(p, name, *p, usage)
	case *uint32:
		c.Flags().Uint32Var(p, name, *p, usage)
	case *time.Duration:
		c.Flags().DurationVar(p, name, *p, usage)
	}
	checkRange(c, name, p, low, high)
	return p
}

func checkRange[T number](c *cobra.Command, name string, p *T, low, high T) {
	rule := fmt.Sprintf("be %v to %v", low, high)
	if high == 0 {
		rule = fmt.Sprint("be at least ", low)
		if low == 0 {
			rule = "not be negative"
		}
	}
	IfGiven(c, name, func() error {
		if *p < low || high != 0 && *p > high {
			return Usagef(c.CommandPath()+" --help", "--%s must %s, got %v", name, rule, *p)
		}
		return nil
	})
}
