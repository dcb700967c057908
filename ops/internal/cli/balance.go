package cli

import (
	"fmt"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newShardBalance(a *app) *cobra.Command {
	c := group("balance", "See, pause and begin what the cluster changes by itself", "", `
		mortise shard balance status
		mortise shard balance plan
		mortise shard balance pause --reason sale`,
		newBalanceStatus(a), newBalancePlan(a), newBalanceApply(a), newBalancePause(a), newBalanceResume(a), newBalanceSet(a), newBalanceHistory(a))
	c.Long += exits(66, 69)
	return c
}

// balanceRow is the documented JSON of what the cluster may do by itself.
type balanceRow struct {
	// Who paused it; empty: it is not paused.
	PausedBy        string `json:"paused_by"`
	PauseReason     string `json:"pause_reason"`
	ReplaceAfterMS  uint64 `json:"replace_after_ms"`
	IncomingPerNode uint32 `json:"incoming_per_node"`
	OperatorsInAll  uint32 `json:"operators_in_all"`
	Replicas        uint32 `json:"replicas"`
}

func balanceOf(b *placementv1.Balance) balanceRow {
	return balanceRow{b.GetPausedBy(), b.GetPauseReason(), b.GetReplaceAfterMs(), b.GetMaxIncomingPerNode(),
		b.GetMaxOperators(), b.GetReplicas()}
}

func (b balanceRow) String() string {
	text := "not paused"
	if b.PausedBy != "" {
		text = "paused by " + b.PausedBy + ": " + orDash(b.PauseReason)
	}
	text += fmt.Sprintf("; up to %d replicas per shard", b.Replicas)
	return fmt.Sprintf("%s; dead nodes are replaced after %v; at most %s at a time go to a node, and %s in all", text,
		time.Duration(b.ReplaceAfterMS)*time.Millisecond, plural(int(b.IncomingPerNode), "replica"), plural(int(b.OperatorsInAll), "change"))
}

// updateBalance changes settings and prints those in force.
func (a *app) updateBalance(cmd *cobra.Command, doing string, q *placementv1.UpdateBalanceRequest) error {
	r, err := placing(cmd.Context(), a, doing, q, placementv1.PlacementServiceClient.UpdateBalance)
	if err != nil {
		return orNext(err, cmd.CommandPath()+" --help")
	}
	b := balanceOf(r.Balance)
	if a.output == "json" {
		return a.printJSON(map[string]any{"balance": b}, "  ")
	}
	_, err = fmt.Fprintln(a.Out, b)
	return err
}
