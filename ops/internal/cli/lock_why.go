package cli

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/placement/diagnosis"
	"github.com/mortise-lock/mortise/placement/diagnosis/collect"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
)

// edgeRow is the JSON output for a waiter and one holder of its lock. Either may be null in lock why.
type edgeRow struct {
	Lock   string     `json:"lock"`
	Waiter *waiterRow `json:"waiter"`
	Holder *holderRow `json:"holder"`
}

func edgeRowOf(e diagnosis.Edge) edgeRow {
	r := edgeRow{Lock: e.Lock}
	if e.Waiter != nil {
		r.Waiter = &lockRowOf(&lockv1.DescribeResponse{Queue: []*lockv1.Waiter{e.Waiter}}).Queue[0]
	}
	if e.Holder != nil {
		r.Holder = &lockRowOf(&lockv1.DescribeResponse{Holders: []*lockv1.Holder{e.Holder}}).Holders[0]
		r.Holder.Value = "" // application data, which must not reach a debug bundle
	}
	return r
}

func (r edgeRow) String() string {
	text := r.Lock + " is"
	if w := r.Waiter; w != nil {
		text = fmt.Sprintf("%s has waited %s for %s,", w.Client, formatMillis(w.WaitingMS), r.Lock)
	}
	if h := r.Holder; h != nil {
		return fmt.Sprintf("%s held by %s for %s (session %s, token %d)",
			text, h.Client, formatMillis(h.HeldForMS), h.Session, h.Token)
	}
	return text + " not held"
}

const graphHelp = `
Covers the strict locks that the caller may read: up to 1,000 locks with waiters,
and the first 100 waiters of each. If some are left out or a shard is unreachable,
a warning is printed and incomplete is true in -o json.
`

// waitGraph reads the wait-for graph, and warns if it is incomplete.
func (a *app) waitGraph(ctx context.Context, op string, minAge time.Duration) (*diagnosis.Graph, error) {
	g, err := call(ctx, a, op, func(ctx context.Context, cc *grpc.ClientConn) (*diagnosis.Graph, error) {
		return collect.Waits(ctx, invoker(cc), minAge)
	})
	if err == nil && g.Incomplete {
		a.logf("some waits are missing, because there are too many or a shard did not respond")
	}
	return g, err
}

// stepRow is the JSON output for one line of lock why.
type stepRow struct {
	Depth int `json:"depth"`
	edgeRow
	DelayedMS int64 `json:"delayed_ms"`
	// HolderState is running, waiting or cycle, or empty without a holder.
	HolderState string `json:"holder_state"`
}

// whyResult is the JSON output of lock why.
type whyResult struct {
	Name       string    `json:"name"`
	Waiters    uint64    `json:"waiters"`
	Steps      []stepRow `json:"steps"`
	Incomplete bool      `json:"incomplete"`
}

func newLockWhy(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "why NAME",
		Short: "Show the chain of sessions that keeps a lock busy",
		Long: example("mortise lock why invoice/7") +
			`Shows the lock's holders, the locks that those wait for, their holders, and so on.
Each chain ends at a client that waits for no lock, at a lock-delay, or in a cycle.
Exits with 66 if the lock is free.
` + graphHelp + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one name"),
	}
	a.complete(a.outputFlags(c), a.lockNames)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		root, err := call(cmd.Context(), a, "lock why "+args[0],
			func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.DescribeResponse, error) {
				return lockClient(cc).Describe(ctx, &lockv1.DescribeRequest{Name: args[0]})
			})
		if err != nil {
			return err
		}
		if len(root.Holders) == 0 && root.Waiters == 0 && root.DelayedMs == 0 {
			return &Error{Kind: NotFound, Err: fmt.Errorf("lock %s is free in the strict tier", args[0])}
		}
		g, err := a.waitGraph(cmd.Context(), "lock why", 0)
		if err != nil {
			return err
		}
		steps, truncated := g.Why(root)
		r := whyResult{Name: args[0], Waiters: root.Waiters, Incomplete: g.Incomplete || truncated}
		lines := []string{fmt.Sprintf("%s has %s", r.Name, plural(int(r.Waiters), "waiter"))}
		for _, s := range steps {
			row, indent := stepRow{s.Depth, edgeRowOf(s.Edge), s.Delay.Milliseconds(), string(s.State)}, s.Depth
			add := func(text string) { lines, indent = append(lines, strings.Repeat("  ", indent)+text), s.Depth+1 }
			r.Steps = append(r.Steps, row)
			if add(row.String()); s.Delay > 0 {
				add("a lock-delay or minimum hold has " + formatMillis(uint64(row.DelayedMS)) + " left")
			}
			switch s.State {
			case diagnosis.Running:
				add(s.Holder.Client + " waits for no lock")
			case diagnosis.InCycle:
				add("this closes a cycle; see 'mortise lock deadlocks'")
			}
		}
		if truncated {
			a.logf("output truncated at %d steps", len(steps))
		}
		return a.printResult(r, strings.Join(lines, "\n"))
	}
	return c
}

// deadlockRow is the JSON output for a cycle.
type deadlockRow struct {
	// Cycle lists the waits. The holder of each is the waiter of the next.
	Cycle []edgeRow `json:"cycle"`
	// Suspected is set if a session evidently runs several goroutines. Evidence then explains why.
	Suspected bool   `json:"suspected"`
	Evidence  string `json:"evidence"`
	// Command breaks the cycle.
	Command string `json:"command"`
}

// deadlockList is the JSON output of lock deadlocks.
type deadlockList struct {
	Deadlocks  []deadlockRow `json:"deadlocks"`
	Incomplete bool          `json:"incomplete"`
}

func deadlocksOf(g *diagnosis.Graph) deadlockList {
	found, complete := g.Deadlocks()
	list := deadlockList{Deadlocks: []deadlockRow{}, Incomplete: g.Incomplete || !complete}
	for _, d := range found {
		row := deadlockRow{Suspected: d.Suspected != "", Evidence: d.Suspected, Command: d.Command()}
		for _, e := range d.Cycle {
			row.Cycle = append(row.Cycle, edgeRowOf(e))
		}
		list.Deadlocks = append(list.Deadlocks, row)
	}
	return list
}

func (d deadlockRow) String() string {
	text := "deadlock of " + plural(len(d.Cycle), "session")
	if d.Suspected {
		text = "suspected " + text + " (" + d.Evidence + ", so it may still release)"
	}
	for _, e := range d.Cycle {
		text += "\n  " + e.String()
	}
	return text + "\n  to break it: " + d.Command
}

func newLockDeadlocks(a *app) *cobra.Command {
	var minAge time.Duration
	c := &cobra.Command{
		Use:   "deadlocks",
		Short: "Find sessions that wait for each other in a cycle",
		Long: example("mortise lock deadlocks") +
			`Reports up to 100 cycles of waits, across all shards, each with a command that ends
its most recent hold. It releases nothing itself. Exits with 3 if there is a cycle.

A session can be shared by goroutines, and one of them may release a lock while
another waits. A cycle is reported as suspected if a session shows signs of that: it
has several waits, waits for its own lock, or acquired a lock while it was waiting.
Even without such signs, check the clients before a forced release.
` + graphHelp + exitCodesHelp(3, 69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	c.Flags().DurationVar(&minAge, "min-age", time.Second, "ignore holds and waits that are more recent")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if minAge < 0 {
			return usagef(cmd.CommandPath()+" --min-age 1s", "--min-age must not be negative, got %v", minAge)
		}
		g, err := a.waitGraph(cmd.Context(), "lock deadlocks", minAge)
		if err != nil {
			return err
		}
		list := deadlocksOf(g)
		if list.Incomplete && !g.Incomplete {
			a.logf("the search stopped early, because there are too many holds and waits")
		}
		if len(list.Deadlocks) == 0 {
			return a.printResult(list, "no deadlocks found")
		}
		var texts []string
		for _, d := range list.Deadlocks {
			texts = append(texts, d.String())
		}
		if err := a.printResult(list, strings.Join(texts, "\n\n")); err != nil {
			return err
		}
		return &Error{Kind: Degraded, Err: fmt.Errorf("found %s", plural(len(texts), "cycle"))}
	}
	return c
}
