package cli

import (
	"context"
	"fmt"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
)

// What a shell offers behind a command, asked of the cluster. Where that does not
// answer at once nothing is offered: a key press must not hang.

const (
	completeWithin = time.Second
	maxOffers      = 100
)

// complete adds what is offered for the arguments of a command, one after the other.
func (a *app) complete(c *cobra.Command, offers ...func(ctx context.Context, begun string) ([]string, error)) {
	c.ValidArgsFunction = func(cmd *cobra.Command, args []string, begun string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= len(offers) {
			if cmd.Name() == "run" { // a command and its files follow
				return nil, cobra.ShellCompDirectiveDefault
			}
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return a.offer(cmd, begun, offers[len(args)])
	}
}

// completeFlag adds what is offered for a flag.
func (a *app) completeFlag(c *cobra.Command, name string, offers func(context.Context, string) ([]string, error)) {
	_ = c.RegisterFlagCompletionFunc(name, func(cmd *cobra.Command, _ []string, begun string) ([]string, cobra.ShellCompDirective) {
		return a.offer(cmd, begun, offers)
	}) // fails only for unknown flags
}

func (a *app) offer(cmd *cobra.Command, begun string, offers func(context.Context, string) ([]string, error)) ([]string, cobra.ShellCompDirective) {
	var all []string
	if a.prepare(cmd) == nil {
		a.timeout = completeWithin
		all, _ = offers(cmd.Context(), begun) // nobody could read an error
	}
	return all, cobra.ShellCompDirectiveNoFileComp
}

func (a *app) lockNames(ctx context.Context, begun string) (names []string, err error) {
	r, err := call(ctx, a, "lock ls", func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.ListResponse, error) {
		return locks(cc).List(ctx, &lockv1.ListRequest{Prefix: begun, PageSize: new(uint32(maxOffers))})
	})
	for _, l := range r.GetLocks() {
		names = append(names, l.Name)
	}
	return names, err
}

func (a *app) nodeNames(ctx context.Context, _ string) (names []string, err error) {
	m, err := a.placementMap(ctx, "node ls")
	for _, n := range m.GetNodes() {
		names = append(names, n.Name)
	}
	return names, err
}

func (a *app) sessionIDs(ctx context.Context, _ string) (ids []string, err error) {
	r, err := call(ctx, a, "session ls", func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.ListSessionsResponse, error) {
		return locks(cc).ListSessions(ctx, &lockv1.ListSessionsRequest{MaxSessions: new(uint32(maxOffers))})
	})
	for _, s := range r.GetSessions() {
		ids = append(ids, s.Id+"\t"+s.Client) // the second is shown beside it
	}
	return ids, err
}

func (a *app) shardIDs(ctx context.Context, _ string) (ids []string, err error) {
	m, err := a.placementMap(ctx, "shard ls")
	for _, s := range m.GetShards() {
		ids = append(ids, fmt.Sprint(s.Id))
	}
	return ids, err
}
