package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// moveResult is the JSON output of shard move.
type moveResult struct {
	Operator uint64 `json:"operator"`
	Moved    bool   `json:"moved"`
}

func newShardMove(a *app) *cobra.Command {
	var from, to, reason string
	var yes bool
	var w waitOptions
	c := &cobra.Command{
		Use:   "move SHARD --from NODE --to NODE",
		Short: "Move a replica of a shard to another node",
		Long: example("mortise shard move 3 --from n1 --to n4 --wait") +
			`Moves one replica online. If it is the leader, requests pause for a few
milliseconds. Moves that violate zone constraints are rejected. Prints an operator
ID; 'mortise operator ls' shows its progress.

The balancer may move the replica again; 'mortise shard balance pause' prevents
that.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one shard ID"),
	}
	a.outputFlags(c)
	a.nodeFlag(c, &from, "from", "source node (required)")
	a.nodeFlag(c, &to, "to", "destination node (required)")
	c.Flags().StringVar(&reason, "reason", "", reasonUsage)
	c.Flags().BoolVar(&yes, "yes", false, yesUsage)
	w.add(c, "the move has finished")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := parseShardID(args[0])
		if err != nil {
			return err
		}
		if from == "" || to == "" {
			return usagef("mortise shard move "+args[0]+" --from NODE --to NODE", "--from and --to are required")
		}
		op := "shard move " + args[0]
		m, err := a.placementMap(cmd.Context(), op)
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
		description := fmt.Sprintf("this will move the replica of shard %d from %s to %s", id, source.Name, target.Name)
		if err := a.confirm(cmd, yes, description); err != nil {
			return err
		}
		r, err := callPlacement(cmd.Context(), a, op, &placementv1.MoveReplicaRequest{
			Shard: id, FromNode: source.Id, ToNode: target.Id, Actor: currentUser(), Reason: reason,
		}, placementv1.PlacementServiceClient.MoveReplica)
		if err != nil {
			return withHint(err, "mortise shard show "+args[0])
		}
		moved := false
		if w.enabled() {
			p, err := a.waitForChanges(cmd.Context(), &w, op, func(c change) bool { return c.id == r.Operator })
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
				return &Error{
					Kind: Failed,
					Err:  fmt.Errorf("%s: the replica was not moved: %s", op, orDash(p.lastEvent(r.Operator))),
					Next: "mortise shard balance history",
				}
			}
		}
		message := fmt.Sprintf("started operator %d", r.Operator)
		if moved {
			message = fmt.Sprintf("moved the replica of shard %d from %s to %s", id, source.Name, target.Name)
		}
		return a.printResult(moveResult{Operator: r.Operator, Moved: moved}, message)
	}
	return c
}

func newShardTransfer(a *app) *cobra.Command {
	var to string
	var yes, wait bool
	c := &cobra.Command{
		Use:   "transfer-leader SHARD --to NODE",
		Short: "Transfer a shard's leadership to another node",
		Long: example("mortise shard transfer-leader 3 --to n2") +
			`Transfers leadership to a node that has a replica of the shard. Requests pause for a
few milliseconds; holders and waiters are preserved. If the target replica is
lagging, the transfer is retried for up to 5s.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one shard ID"),
	}
	a.complete(a.requestFlags(c), a.shardIDs)
	a.nodeFlag(c, &to, "to", "name or ID of the new leader (required)")
	c.Flags().BoolVar(&yes, "yes", false, yesUsage)
	c.Flags().BoolVar(&wait, "wait", true, "accepted for consistency; the command always waits for the transfer")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := parseShardID(args[0])
		if err != nil {
			return err
		}
		if to == "" {
			return usagef("mortise shard transfer-leader "+args[0]+" --to NODE", "--to is required")
		}
		st, err := a.clusterStatus(cmd.Context(), "shard transfer-leader")
		if err != nil {
			return err
		}
		node := nodeNamed(st.Map, to)
		if node == nil {
			return noNode(to)
		}
		description := fmt.Sprintf("this will transfer the leadership of shard %d to %s", id, node.Name)
		if err := a.confirm(cmd, yes, description); err != nil {
			return err
		}
		q := &placementv1.TransferLeaderRequest{Shard: id, ToNode: node.Id}
		if err := a.transfer(cmd.Context(), q); err != nil {
			return err
		}
		a.logf("%s is now the leader of shard %d", node.Name, id)
		return nil
	}
	return c
}

// catchUpTimeout bounds the wait for a lagging transfer target, such as a node that has just restarted.
const catchUpTimeout = 5 * time.Second

// transfer requests a leadership transfer and retries while the target is lagging.
func (a *app) transfer(ctx context.Context, q *placementv1.TransferLeaderRequest) error {
	end := time.Now().Add(min(catchUpTimeout, a.timeout))
	for reported := false; ; reported = true {
		var rpcErr error
		_, err := call(ctx, a, "shard transfer-leader",
			func(ctx context.Context, cc *grpc.ClientConn) (r *placementv1.TransferLeaderResponse, _ error) {
				r, rpcErr = placementv1.NewPlacementServiceClient(cc).TransferLeader(ctx, q)
				return r, rpcErr
			})
		if status.Code(rpcErr) != codes.FailedPrecondition {
			return err
		}
		if time.Now().After(end) {
			return &Error{
				Kind: Failed, Err: fmt.Errorf("%w; check that the node is up, then retry", errors.Unwrap(err)),
				Next: "mortise node ls",
			}
		}
		if !reported {
			a.logf("the target replica has not caught up; retrying for up to %v", min(catchUpTimeout, a.timeout))
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(250 * time.Millisecond):
		}
	}
}
