package cli

import (
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newShardMove(a *app) *cobra.Command {
	var from, to, reason string
	var yes bool
	var w waiting
	c := &cobra.Command{
		Use:   "move SHARD --from NODE --to NODE",
		Short: "Move a replica of a shard to another node",
		Long: example("mortise shard move 3 --from n1 --to n4 --wait") + `Moves one replica; holders and waiters notice nothing but a pause of milliseconds
if it led. What the zones forbid is rejected. It prints the operator's id, by which
mortise operator ls shows how far it is; with --wait it returns when it is over.
The cluster may move the replica again to even things out: mortise shard balance
pause keeps it from that.
` + exits(66, 69),
		Args: exactArgs(1, "one shard id"),
	}
	a.reading(c)
	a.nodeFlag(c, &from, "from", "required: the node that loses its replica")
	a.nodeFlag(c, &to, "to", "required: the node that gets it")
	c.Flags().StringVar(&reason, "reason", "", "why, for those who read mortise shard balance history")
	c.Flags().BoolVar(&yes, "yes", false, "do not ask; needed without a terminal")
	w.add(c, "it is over")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := shardID(args[0])
		if err != nil {
			return err
		}
		if from == "" || to == "" {
			return usagef("mortise shard move "+args[0]+" --from NODE --to NODE", "--from and --to are required")
		}
		doing := "shard move " + args[0]
		m, err := a.placementMap(cmd.Context(), doing)
		if err != nil {
			return err
		}
		source, target := nodeNamed(m, from), nodeNamed(m, to)
		switch {
		case source == nil:
			return noNode(from)
		case target == nil:
			return noNode(to)
		}
		if err := a.confirm(cmd, yes, fmt.Sprintf("this moves the replica of shard %d on %s to %s", id, source.Name, target.Name)); err != nil {
			return err
		}
		r, err := placing(cmd.Context(), a, doing, &placementv1.MoveReplicaRequest{Shard: id, FromNode: source.Id, ToNode: target.Id, Actor: author(), Reason: reason},
			placementv1.PlacementServiceClient.MoveReplica)
		if err != nil {
			return orNext(err, "mortise shard show "+args[0])
		}
		moved := false
		if w.on() {
			p, err := a.untilEnded(cmd.Context(), &w, doing, func(c change) bool { return c.id == r.Operator })
			if err != nil {
				return err
			}
			for _, s := range p.Shards {
				on := func(n *placementv1.Node) bool {
					return slices.ContainsFunc(s.Replicas, func(r *placementv1.Replica) bool { return r.Node == n.Id })
				}
				moved = moved || s.Id == id && on(target) && !on(source)
			}
			if !moved {
				return &Error{Kind: Failed, Err: fmt.Errorf("%s: the replica was not moved: %s", doing, orDash(p.lastWord(r.Operator))), Next: "mortise shard balance history"}
			}
		}
		if a.output == "json" {
			return a.printJSON(map[string]any{"operator": r.Operator, "moved": moved}, "  ")
		}
		sentence := fmt.Sprintf("operator %d moves it", r.Operator)
		if moved {
			sentence = fmt.Sprintf("%s has the replica that was on %s", target.Name, source.Name)
		}
		_, err = fmt.Fprintln(a.Out, sentence)
		return err
	}
	return c
}
