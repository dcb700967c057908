package cli

import (
	"testing"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// A client chooses a lock's name, and an admin may paste the hint into a shell.
func TestShowCommandQuotesTheName(t *testing.T) {
	for want, tier := range map[string]tierFlag{
		"mortise lock show 'x;id'": {}, "mortise lock show --tier fast 'x;id'": {Tier: mortise.Fast},
	} {
		if got := tier.showCommand("x;id"); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
