package cli

import (
	"errors"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
)

// TierFlag is the value of --tier. The zero value is strict.
type TierFlag struct{ mortise.Tier }

// Add registers the flag.
func (f *TierFlag) Add(c *cobra.Command) {
	c.Flags().Var(f, "tier", "strict, or fast for a best-effort lock that is not fenced")
	_ = c.RegisterFlagCompletionFunc("tier",
		cobra.FixedCompletions([]string{"strict", "fast"}, cobra.ShellCompDirectiveNoFileComp))
}

// Type implements pflag.Value.
func (f *TierFlag) Type() string { return "string" }

// Proto returns the tier for a request.
func (f TierFlag) Proto() lockv1.Tier {
	if f.Tier == mortise.Fast {
		return lockv1.Tier_TIER_FAST
	}
	return lockv1.Tier_TIER_STRICT
}

// Set implements pflag.Value.
func (f *TierFlag) Set(s string) error {
	for _, t := range []mortise.Tier{mortise.Strict, mortise.Fast} {
		if Keyword(s) == t.String() {
			f.Tier = t
			return nil
		}
	}
	return errors.New("must be strict or fast")
}

// ShowCommand returns the command that shows a lock in this tier.
func (f TierFlag) ShowCommand(name string) string {
	if f.Tier == mortise.Fast {
		return "mortise lock show --tier fast " + Operand(name)
	}
	return "mortise lock show " + Operand(name)
}
