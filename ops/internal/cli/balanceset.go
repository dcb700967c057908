package cli

import (
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newBalanceSet(a *app) *cobra.Command {
	var yes bool
	var after time.Duration
	var incoming, all, replicas uint32
	c := &cobra.Command{
		Use:   "set",
		Short: "Set the replica count, how soon dead nodes are replaced, and how much moves at a time",
		Long: example("mortise shard balance set --replace-after 30m") + `Sets limits of what the cluster changes by itself; what is not named stays as it is,
and 0 stands for the default. A node that is dead for longer than --replace-after
loses its replicas to others: more than a restart takes, with its checks.
After a change of --replicas, existing shards are resized while they serve.
` + exits(69),
		Args: exactArgs(0, "no argument"),
	}
	a.reading(c)
	f := c.Flags()
	f.DurationVar(&after, "replace-after", 0, "how long a node must be dead before it is replaced, 10s to 168h (default 10m)")
	f.Uint32Var(&incoming, "incoming-per-node", 0, "replicas that may be on their way to one node, 1 to 64 (default 2)")
	f.Uint32Var(&all, "operators-in-all", 0, "changes that may be in progress, 1 to 256 (default 32)")
	f.Uint32Var(&replicas, "replicas", 0, replicasUsage)
	f.BoolVar(&yes, "yes", false, "do not ask; needed without a terminal")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		q, plan := &placementv1.UpdateBalanceRequest{}, []string{}
		set := func(name string, put func()) {
			if f.Changed(name) {
				put()
				plan = append(plan, name+" to "+f.Lookup(name).Value.String())
			}
		}
		set("replace-after", func() { q.ReplaceAfterMs = new(uint64(after.Milliseconds())) })
		set("incoming-per-node", func() { q.MaxIncomingPerNode = &incoming })
		set("operators-in-all", func() { q.MaxOperators = &all })
		set("replicas", func() { q.Replicas = &replicas })
		switch {
		case len(plan) == 0:
			return usagef("mortise shard balance set --replace-after 30m", "mortise shard balance set takes at least one setting")
		case after != 0 && (after < 10*time.Second || after > 168*time.Hour):
			return usagef("mortise shard balance set --replace-after 30m", "--replace-after must be 10s to 168h, or 0 for the default; %v is not", after)
		}
		if err := a.confirm(cmd, yes, "this sets "+strings.Join(plan, ", ")); err != nil {
			return err
		}
		return a.updateBalance(cmd, "shard balance set", q)
	}
	return c
}
