package cli

import (
	"errors"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
)

// tierFlag is the value of --tier. The zero value is strict.
type tierFlag struct{ mortise.Tier }

func (f *tierFlag) add(c *cobra.Command) {
	c.Flags().Var(f, "tier", "strict, or fast for a best-effort lock that is not fenced")
	_ = c.RegisterFlagCompletionFunc("tier",
		cobra.FixedCompletions([]string{"strict", "fast"}, cobra.ShellCompDirectiveNoFileComp))
}

func (f *tierFlag) Type() string { return "string" }

func (f *tierFlag) Set(s string) error {
	for _, t := range []mortise.Tier{mortise.Strict, mortise.Fast} {
		if s == t.String() {
			f.Tier = t
			return nil
		}
	}
	return errors.New("must be strict or fast")
}

func (f tierFlag) proto() lockv1.Tier {
	if f.Tier == mortise.Fast {
		return lockv1.Tier_TIER_FAST
	}
	return lockv1.Tier_TIER_STRICT
}

// showCommand returns the command that shows a lock in this tier.
func (f tierFlag) showCommand(name string) string {
	if f.Tier == mortise.Fast {
		return "mortise lock show --tier fast " + shellQuote(name)
	}
	return "mortise lock show " + shellQuote(name)
}
