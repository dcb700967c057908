package admincmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func newShardMove(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "move SHARD --from NODE --to NODE",
		Short: "Move a replica of a shard to another node",
		Long: cli.Example("mortise shard move 3 --from n1 --to n4 --wait") +
			`Moves one replica online. If it is the leader, requests pause for a few
milliseconds. Moves that violate zone constraints are rejected. Prints an operator
ID; 'mortise operator ls' shows its progress.

The balancer may move the replica again; 'mortise shard balance pause' prevents
that.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one shard ID"),
	}
	a.Complete(c, a.shardIDs)
	from, to := a.nodeFlag(c, "from", "source node"), a.nodeFlag(c, "to", "destination node")
	flags := cli.ChangeFlags{Reason: cli.InHistory, Wait: "the move has finished"}
	return a.Change(cli.Require(c, "from", "to"), flags, func(ctx context.Context, args []string) error {
		id, err := parseShardID(args[0])
		if err != nil {
			return err
		}
		m, err := a.Map(ctx)
		if err != nil {
			return err
		}
		source, sourceErr := findNode(m, *from)
		target, targetErr := findNode(m, *to)
		if err := cmp.Or(sourceErr, targetErr); err != nil {
			return err
		}
		move := fmt.Sprintf("the replica of shard %d from %s to %s", id, source.Name, target.Name)
		if err := a.Confirm("this will move %s", move); err != nil {
			return err
		}
		r, err := a.Driver.MoveReplica(ctx,
			&placementv1.MoveReplicaRequest{Shard: id, FromNode: source.Id, ToNode: target.Id})
		if err != nil {
			return cli.WithHint(err, "mortise shard show "+args[0])
		}
		result := cli.Object{"operator": r.Operator, "moved": a.Waits()}
		if !a.Waits() {
			return a.Printf(result, "started operator %d", r.Operator)
		}
		p, err := a.waitForChanges(ctx, func(c change) bool { return c.id == r.Operator })
		if err != nil {
			return err
		}
		on := func(n *placementv1.Node) bool {
			return slices.ContainsFunc(placement.ShardByID(p.Map, id).GetReplicas(),
				func(r *placementv1.Replica) bool { return r.Node == n.Id })
		}
		if !on(target) || on(source) {
			return cli.Failf("mortise shard balance history", "%s: the replica was not moved: %s",
				a.Op, cli.OrDash(p.lastEvent(r.Operator)))
		}
		return a.Print(result, "moved "+move)
	})
}

func newShardTransfer(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "transfer-leader SHARD --to NODE",
		Short: "Transfer a shard's leadership to another node",
		Long: cli.Example("mortise shard transfer-leader 3 --to n2") +
			`Transfers leadership to a node that has a replica of the shard. Requests pause for a
few milliseconds; holders and waiters are preserved. If the target replica is
lagging, the transfer is retried for up to 5s.
The balancer gathers leaders on few nodes, so it can undo the transfer at any time
unless it is paused.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one shard ID"),
	}
	a.Complete(c, a.shardIDs)
	to := a.nodeFlag(c, "to", "name or ID of the new leader")
	cli.Require(c, "to")
	return a.Change(c, cli.ChangeFlags{NoResult: true}, func(ctx context.Context, args []string) error {
		id, err := parseShardID(args[0])
		if err != nil {
			return err
		}
		st, err := a.ClusterStatus(ctx)
		if err != nil {
			return err
		}
		node, err := findNode(st.Map, *to)
		if err != nil {
			return err
		}
		if err := a.Confirm("this will transfer the leadership of shard %d to %s", id, node.Name); err != nil {
			return err
		}
		pending, err := a.Poll(ctx, min(catchUpTimeout, a.Timeout), func() (string, error) {
			_, err := a.Placement.TransferLeader(ctx, &placementv1.TransferLeaderRequest{Shard: id, ToNode: node.Id})
			if status.Code(err) == codes.FailedPrecondition {
				return "the target replica has not caught up", err
			}
			return "", err
		})
		if pending != "" {
			return cli.Failf("mortise cluster status", "%w; check that the node is up, then retry", errors.Unwrap(err))
		} else if err == nil {
			a.Logf("%s is now the leader of shard %d", node.Name, id)
		}
		return err
	})
}

// catchUpTimeout bounds the wait for a lagging transfer target, such as a node that has just restarted.
const catchUpTimeout = 5 * time.Second
