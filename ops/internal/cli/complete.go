package cli

import (
	"context"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/spf13/cobra"
)

const (
	// completionTimeout bounds the cluster query behind a shell completion, so that the shell does not hang.
	completionTimeout = time.Second
	// MaxCompletions bounds the candidates that a Completer requests.
	MaxCompletions = 100
)

// A Completer returns candidates for a word that begins with prefix. The shell filters them.
type Completer func(ctx context.Context, prefix string) ([]string, error)

// Complete registers one completion source for each positional argument.
func (a *App) Complete(c *cobra.Command, source ...Completer) {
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

// CompleteFlag registers a completion source for a flag.
func (a *App) CompleteFlag(c *cobra.Command, name string, source Completer) {
	_ = c.RegisterFlagCompletionFunc(name,
		func(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
			return a.runCompletion(cmd, prefix, source)
		}) // fails only for unknown flags
}

func (a *App) runCompletion(
	cmd *cobra.Command, prefix string, source Completer,
) ([]string, cobra.ShellCompDirective) {
	var all []string
	if a.prepare(cmd, nil) == nil {
		a.Timeout = completionTimeout
		all, _ = source(cmd.Context(), prefix) // a completion cannot display errors
	}
	return all, cobra.ShellCompDirectiveNoFileComp
}

// LockNames completes the names of locks in use.
func (a *App) LockNames(ctx context.Context, prefix string) (names []string, err error) {
	r, err := a.Locks.List(ctx, &lockv1.ListRequest{Prefix: prefix, PageSize: new(uint32(MaxCompletions))})
	for _, l := range r.GetLocks() {
		names = append(names, l.Name)
	}
	return names, err
}
