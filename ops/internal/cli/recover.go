package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// confirmDigits of the cluster's id must be typed.
const confirmDigits = 8

func newRecover(a *app) *cobra.Command {
	var unsafe, yes bool
	var only []string
	var cluster, reason string
	c := &cobra.Command{
		Use:     "recover",
		Short:   "Go on after a majority was lost for good",
		GroupID: "run",
		Long: example(`
			mortise recover                              # what is lost, and what is left; changes nothing
			mortise recover --unsafe --reason 'host is gone'`) + `A shard needs a majority of its replicas. If their nodes can come back, start them
with their directories: nothing is lost then, and this command is not needed.

If they are gone for good, the replica that knows most can go on alone, under a new
id. Lost is what only the others knew, the last moments before they went:
- A lock that was granted then may be granted again while its holder believes in
  it, until that holder's lease ends. Its token is lower than every new one, so
  stores that check tokens reject it.
- A lock that was released then is held until its session ends.
Locks that the survivor knows stay held, waiters keep their places, and every
session gets a full TTL to come back. New tokens begin far above all old ones.

Without --unsafe it shows what is left of each shard that has no majority: the
term and index of the last entry (more is better), for how long there has been no
leader, and which replica would go on. With --unsafe it asks twice, and does that;
the second answer is the beginning of the cluster's id, which --cluster gives in
scripts. It rejects while a majority answers.

Afterwards each shard has one replica, until the cluster has made more on other
nodes. Start those that were lost only where they reach the others: they then
destroy what they had, and take part again.
` + exits(69),
		Args: exactArgs(0, "no argument"),
	}
	a.reading(c)
	f := c.Flags()
	f.BoolVar(&unsafe, "unsafe", false, "do it, and lose what only the lost replicas knew")
	f.StringSliceVar(&only, "shard", nil, "only these shards, such as 3,4 (default all that have no majority)")
	f.BoolVar(&yes, "yes", false, "do not ask the first question; alone it is not enough")
	f.StringVar(&cluster, "cluster", "", "answer to the second question: the first 8 digits of the cluster's id, or all")
	f.StringVar(&reason, "reason", "", "why; the nodes log it for audit, with audit=true")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		var shards []uint32
		for _, text := range only {
			id, err := shardID(text)
			if err != nil {
				return err
			}
			shards = append(shards, id)
		}
		st, err := a.clusterStatus(cmd.Context(), "recover")
		if err != nil {
			return err
		}
		r, err := recoveryOf(st).only(shards)
		if err != nil {
			return err
		}
		if len(r.lost) == 0 {
			a.sayf("most replicas of every shard answer: there is nothing to recover")
		}
		if !unsafe || len(r.lost) == 0 {
			return a.print(map[string]any{"cluster_id": st.Map.ClusterId, "lost_shards": r.lost, "without_replica": r.gone, "silent_nodes": r.silent, "survivors": r.survivors},
				"SHARD NODE REPLICA LAST-TERM LAST-INDEX WITHOUT-LEADER GOES-ON", r.table())
		}
		if err := a.confirmRecovery(cmd, st.Map.ClusterId, r, yes, cluster); err != nil {
			return err
		}
		return a.recover(cmd.Context(), r, reason)
	}
	return c
}

// confirmRecovery says what will be lost, and asks twice.
func (a *app) confirmRecovery(cmd *cobra.Command, id string, r recovery, yes bool, cluster string) error {
	var on []string
	for _, s := range r.best() {
		if !slices.Contains(on, s.Node) {
			on = append(on, s.Node)
		}
	}
	if len(on) == 0 {
		return a.nothingLeft(r)
	}
	plan := fmt.Sprintf(`shards without a majority: %s. Nodes that don't answer: %s.
If these can come back, stop here and start them: nothing is lost then.
Else each shard goes on with one replica, on %s. What only the others knew is lost: locks that they
granted last may be granted again while their holders believe in them. Those nodes must never come back where
they can't reach the others`, ranges(r.lost), strings.Join(r.silent, ", "), strings.Join(on, ", "))
	if len(r.moving) > 0 {
		plan += fmt.Sprintf(`.
Names are on their way from or to these: %s. Two shards may serve the same ones afterwards: let nobody lock
until mortise operator ls shows no change of these shards any more`, ranges(r.moving))
	}
	if err := a.confirm(cmd, yes, plan); err != nil {
		return err
	}
	return a.confirmCluster(cmd, id, cluster, "mortise recover")
}

// confirmCluster asks for the beginning of the cluster's id, which nobody types out of
// habit, unless it was given. next is what to look at after a wrong answer.
func (a *app) confirmCluster(cmd *cobra.Command, id, given, next string) error {
	digits := id[:min(confirmDigits, len(id))]
	if given == "" {
		var err error
		if given, err = a.ask(cmd, fmt.Sprintf("To lose that, type %s, which is the cluster's: ", digits), "--cluster "+digits); err != nil {
			return err
		}
	}
	if len(given) < len(digits) || !strings.HasPrefix(id, strings.ToLower(given)) {
		return &Error{Kind: Failed, Err: fmt.Errorf("the cluster is %s, not %q: %w", digits, given, errNotConfirmed), Next: next}
	}
	return nil
}

// recover lets the best replicas go on, that of the meta shard first.
func (a *app) recover(ctx context.Context, r recovery, reason string) error {
	all := r.best()
	for len(all) > 0 {
		n := len(all)
		if all[0].Shard == 0 {
			n = 1
		}
		q := &placementv1.RecoverShardsRequest{Actor: author(), Reason: reason}
		for _, s := range all[:n] {
			q.Survivors = append(q.Survivors, &placementv1.Survivor{Shard: s.Shard, Replica: s.Replica})
		}
		if _, err := placing(ctx, a, "recover", q, placementv1.PlacementServiceClient.RecoverShards); err != nil {
			return orNext(err, "mortise recover")
		}
		for _, s := range all[:n] {
			a.sayf("shard %d goes on with the replica on %s", s.Shard, s.Node)
		}
		all = all[n:]
	}
	end := time.Now().Add(a.timeout)
	for {
		st, err := a.clusterStatus(ctx, "recover")
		if err != nil {
			return err
		}
		var waits []string
		for _, s := range r.best() {
			if slices.Contains(st.Health.ShardsWithoutLeader, s.Shard) {
				waits = append(waits, fmt.Sprint(s.Shard))
			}
		}
		if len(waits) == 0 {
			break
		}
		if time.Now().After(end) {
			return &Error{Kind: Unreachable, Err: fmt.Errorf("shards %s have no leader yet", strings.Join(waits, ", ")), Next: "mortise cluster status --wait"}
		}
		if err := a.rest(ctx, lookEvery/10); err != nil {
			return err
		}
	}
	if len(r.gone) > 0 {
		return a.nothingLeft(r)
	}
	if a.output == "json" {
		return a.printJSON(map[string]any{"recovered": r.best()}, "  ")
	}
	_, err := fmt.Fprintf(a.Out, "%s recovered, with one replica each; the cluster makes more where there are nodes for them\n", plural(len(r.best()), "shard"))
	return err
}

// nothingLeft is about shards of which no replica answers.
func (a *app) nothingLeft(r recovery) error {
	return &Error{Kind: Unreachable, Err: errors.New("no replica answers of shards " + ranges(r.gone)), Next: "start a node that has one; docs/operations.md says what else there is"}
}
