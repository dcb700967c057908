package cli

import (
	"fmt"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newShardBalance(a *app) *cobra.Command {
	c := group("balance", "Inspect and control the balancer", "", `
		mortise shard balance status
		mortise shard balance plan
		mortise shard balance pause --reason maintenance`,
		newBalanceStatus(a), newBalancePlan(a), newBalanceApply(a), newBalancePause(a), newBalanceResume(a),
		newBalanceSet(a), newBalanceHistory(a))
	c.Long += exitCodesHelp(66, 69)
	return c
}

// balanceRow is the JSON output for the balancer's settings.
type balanceRow struct {
	// PausedBy is empty unless the balancer is paused.
	PausedBy           string `json:"paused_by"`
	PauseReason        string `json:"pause_reason"`
	ReplaceAfterMS     uint64 `json:"replace_after_ms"`
	MaxIncomingPerNode uint32 `json:"max_incoming_per_node"`
	MaxOperators       uint32 `json:"max_operators"`
	Replicas           uint32 `json:"replicas"`
}

func balanceOf(b *placementv1.Balance) balanceRow {
	return balanceRow{b.GetPausedBy(), b.GetPauseReason(), b.GetReplaceAfterMs(), b.GetMaxIncomingPerNode(),
		b.GetMaxOperators(), b.GetReplicas()}
}

func (b balanceRow) String() string {
	text := "balancer: running"
	if b.PausedBy != "" {
		text = "balancer: paused by " + b.PausedBy + ": " + orDash(b.PauseReason)
	}
	return fmt.Sprintf("%s\nsettings: replicas %d, replace-after %s, max-incoming-per-node %d, max-operators %d",
		text, b.Replicas, formatMillis(b.ReplaceAfterMS), b.MaxIncomingPerNode, b.MaxOperators)
}

// balanceResult is the JSON output of shard balance pause, resume and set.
type balanceResult struct {
	Balance balanceRow `json:"balance"`
}

// updateBalance changes the balancer's settings and prints the result.
func (a *app) updateBalance(cmd *cobra.Command, op string, q *placementv1.UpdateBalanceRequest) error {
	r, err := callPlacement(cmd.Context(), a, op, q, placementv1.PlacementServiceClient.UpdateBalance)
	if err != nil {
		return withHint(err, cmd.CommandPath()+" --help")
	}
	b := balanceOf(r.Balance)
	return a.printResult(balanceResult{Balance: b}, b.String())
}

func newBalancePause(a *app) *cobra.Command {
	var yes bool
	var reason string
	c := &cobra.Command{
		Use:   "pause --reason TEXT",
		Short: "Pause automatic balancing and repair",
		Long: example("mortise shard balance pause --reason maintenance") +
			`While paused, the cluster does not balance load or move replicas automatically, not
even off dead or decommissioning nodes. Manual operations still run, and leaders
still move off draining nodes.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	c.Flags().StringVar(&reason, "reason", "", "reason for the pause, shown in the status (required)")
	c.Flags().BoolVar(&yes, "yes", false, yesUsage)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if reason == "" {
			return usagef("mortise shard balance pause --reason TEXT", "--reason is required")
		}
		description := "this will pause load balancing and dead node replacement until 'mortise shard balance resume'"
		if err := a.confirm(cmd, yes, description); err != nil {
			return err
		}
		return a.updateBalance(cmd, "shard balance pause", &placementv1.UpdateBalanceRequest{
			PausedBy: new(currentUser()), PauseReason: &reason,
		})
	}
	return c
}

func newBalanceResume(a *app) *cobra.Command {
	var yes bool
	c := &cobra.Command{
		Use:   "resume",
		Short: "Resume automatic balancing and repair",
		Long: example("mortise shard balance resume") +
			`Resumes a paused balancer. Pending changes start immediately; preview them with
'mortise shard balance plan'.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	c.Flags().BoolVar(&yes, "yes", false, yesUsage)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := a.confirm(cmd, yes, "this will resume load balancing and dead node replacement"); err != nil {
			return err
		}
		return a.updateBalance(cmd, "shard balance resume", &placementv1.UpdateBalanceRequest{PausedBy: new("")})
	}
	return c
}

func newBalanceSet(a *app) *cobra.Command {
	var yes bool
	var after time.Duration
	var incoming, all, replicas uint32
	c := &cobra.Command{
		Use:   "set",
		Short: "Change the replica count and the balancer's limits",
		Long: example("mortise shard balance set --replace-after 30m") +
			`Changes the given settings and leaves the others unchanged. A value of 0 restores
the default. The replicas of a node that is down for longer than --replace-after are
rebuilt on other nodes, so choose a value longer than a restart takes. After a
change of --replicas, existing shards are resized online.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	f := c.Flags()
	f.DurationVar(&after, "replace-after", 0,
		"downtime after which a node's replicas are replaced, 10s to 168h (default 10m)")
	f.Uint32Var(&incoming, "max-incoming-per-node", 0,
		"maximum concurrent replica moves to one node, 1 to 64 (default 2)")
	f.Uint32Var(&all, "max-operators", 0, "maximum concurrent operators in the cluster, 1 to 256 (default 32)")
	f.Uint32Var(&replicas, "replicas", 0, replicasUsage)
	f.BoolVar(&yes, "yes", false, yesUsage)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		q, plan := &placementv1.UpdateBalanceRequest{}, []string{}
		set := func(name string, put func()) {
			if f.Changed(name) {
				put()
				plan = append(plan, name+" to "+f.Lookup(name).Value.String())
			}
		}
		set("replace-after", func() { q.ReplaceAfterMs = new(uint64(after.Milliseconds())) })
		set("max-incoming-per-node", func() { q.MaxIncomingPerNode = &incoming })
		set("max-operators", func() { q.MaxOperators = &all })
		set("replicas", func() { q.Replicas = &replicas })
		switch {
		case len(plan) == 0:
			return usagef("mortise shard balance set --replace-after 30m",
				"mortise shard balance set takes at least one setting")
		case after != 0 && (after < 10*time.Second || after > 168*time.Hour):
			return usagef("mortise shard balance set --replace-after 30m",
				"--replace-after must be 10s to 168h, or 0 for the default, got %v", after)
		}
		if err := a.confirm(cmd, yes, "this will set "+strings.Join(plan, ", ")); err != nil {
			return err
		}
		return a.updateBalance(cmd, "shard balance set", q)
	}
	return c
}
