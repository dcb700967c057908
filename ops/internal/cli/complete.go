package cli

import (
	"context"
	"fmt"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
)

const (
	// completionTimeout bounds the cluster query behind a shell completion, so that the shell does not hang.
	completionTimeout = time.Second
	maxCompletions    = 100
)

// complete registers one completion source for each positional argument.
func (a *app) complete(c *cobra.Command, source ...func(ctx context.Context, prefix string) ([]string, error)) {
	c.ValidArgsFunction = func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= len(source) {
			if cmd.Name() == "run" { // lock run takes a command line, so complete file names
				return nil, cobra.ShellCompDirectiveDefault
			}
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return a.runCompletion(cmd, prefix, source[len(args)])
	}
}

// completeFlag registers a completion source for a flag.
func (a *app) completeFlag(c *cobra.Command, name string, source func(context.Context, string) ([]string, error)) {
	_ = c.RegisterFlagCompletionFunc(name,
		func(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
			return a.runCompletion(cmd, prefix, source)
		}) // fails only for unknown flags
}

func (a *app) runCompletion(
	cmd *cobra.Command, prefix string, source func(context.Context, string) ([]string, error),
) ([]string, cobra.ShellCompDirective) {
	var all []string
	if a.prepare(cmd) == nil {
		a.timeout = completionTimeout
		all, _ = source(cmd.Context(), prefix) // a completion cannot display errors
	}
	return all, cobra.ShellCompDirectiveNoFileComp
}

func (a *app) lockNames(ctx context.Context, prefix string) (names []string, err error) {
	r, err := call(ctx, a, "lock ls", func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.ListResponse, error) {
		return lockClient(cc).List(ctx, &lockv1.ListRequest{Prefix: prefix, PageSize: new(uint32(maxCompletions))})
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
	r, err := call(ctx, a, "session ls",
		func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.ListSessionsResponse, error) {
			return lockClient(cc).ListSessions(ctx, &lockv1.ListSessionsRequest{
				MaxSessions: new(uint32(maxCompletions)),
			})
		})
	for _, s := range r.GetSessions() {
		ids = append(ids, s.Id+"\t"+s.Client) // shells show the text after the tab as a description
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
