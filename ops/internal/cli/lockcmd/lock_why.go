package lockcmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/internal/observe/diagnosis/collect"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
)

func describeEdge(e diagnosis.Edge) string {
	text := e.Lock + " is"
	switch w := e.Waiter; {
	case w != nil && e.Lock == e.Pool.GetTurn():
		return fmt.Sprintf("%s has waited %s in %s", w.Client, cli.Millis(w.WaitingMs), describePool(e.Pool))
	case w != nil && e.Pool != nil:
		text = fmt.Sprintf("%s has waited %s in %s, with %s", w.Client, cli.Millis(w.WaitingMs), describePool(e.Pool),
			e.Lock)
	case w != nil:
		text = fmt.Sprintf("%s has waited %s for %s,", w.Client, cli.Millis(w.WaitingMs), e.Lock)
	}
	if h := e.Holder; h != nil {
		return fmt.Sprintf("%s held by %s for %s (session %s, token %d)",
			text, h.Client, cli.Millis(h.HeldForMs), h.Session, h.Token)
	}
	return text + " not held"
}

const graphHelp = `
Covers the strict locks that the caller may read: up to 1,000 locks with waiters,
the first 100 waiters of each, and up to 1,000 names for which pools wait. If some
are left out or a shard is unreachable, a warning is printed and incomplete is true
in -o json.
`

// waitGraph reads the wait-for graph, and warns if it is incomplete.
func (a app) waitGraph(ctx context.Context, minAge time.Duration) (*diagnosis.Graph, error) {
	g, err := cli.Collect(ctx, a.App, func(ctx context.Context, invoke collect.Invoke) (*diagnosis.Graph, error) {
		return collect.Waits(ctx, invoke, minAge)
	})
	if err == nil && g.Incomplete {
		a.Logf("some waits are missing, because there are too many or a shard did not respond")
	}
	if err == nil && g.Restricted {
		a.Logf("you may read only some lock names, so the waits for other locks and in their pools are missing")
	}
	return g, err
}

func newLockWhy(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "why NAME",
		Short: "Show the chain of sessions that keeps a lock busy",
		Long: cli.Example("mortise lock why invoice/7") +
			`Shows the lock's holders, the locks that those wait for, their holders, and so on.
Each chain ends at a client that waits for no lock, at a reservation or lock-delay,
or in a cycle. If a pool waits for the lock, its callers count as waiters, and are
listed in order. Exits with 66 if the lock is free.
` + graphHelp + cli.ExitCodes(66, 69),
		Args: oneName,
	}
	a.Complete(c, a.LockNames)
	return a.Query(c, func(ctx context.Context, args []string) error {
		root, err := a.Locks.Describe(ctx, &lockv1.DescribeRequest{Name: args[0]})
		if err != nil {
			return err
		}
		demand, err := a.demand(ctx, root)
		if err != nil {
			return err
		}
		free := checkInUse(root, mortise.Strict)
		pooled := demand.Pools != nil || demand.Truncated
		if free != nil && !pooled { // a pool that needs several names also waits for a free name
			if limit := diagnosis.DescribeLimit(root); limit != "" {
				a.Logf("%s", limit)
			}
			a.Logf("a quota may reject the callers of a free lock; see 'mortise quota usage' and 'mortise hot names'")
			return cli.WithHint(free, cli.TierFlag{Tier: mortise.Fast}.ShowCommand(root.Name))
		}
		g, err := a.waitGraph(ctx, 0)
		if err != nil {
			return err
		}
		steps, truncated := g.Why(root)
		has := " has "
		if demand.Truncated {
			has = " has at least "
		}
		text := root.Name + has + cli.Plural(demand.Total, "waiter")
		if demand.Partial {
			text += ", besides unknown callers of a pool"
		}
		if limit := diagnosis.DescribeLimit(root); limit != "" {
			text += "\n" + limit
		}
		for _, s := range steps {
			indent := "\n" + strings.Repeat("  ", s.Depth)
			text += indent + describeEdge(s.Edge)
			if s.Reservation != nil {
				text += indent + "  " + s.Lock + " is " + describeWithValue(s.Reservation)
			} else if s.Delay > 0 && s.MinHold {
				text += fmt.Sprintf("%s  a minimum hold has %v left", indent, s.Delay)
			} else if s.Delay > 0 {
				text += fmt.Sprintf("%s  a lock-delay has %v left", indent, s.Delay)
			}
			switch s.State {
			case diagnosis.Running:
				text += indent + "  " + s.Holder.Client + " waits for no lock"
			case diagnosis.Unknown:
				text += indent + "  " + s.Holder.Client + " waits for no lock that you can see"
			case diagnosis.InCycle:
				text += indent + "  this closes a cycle; see 'mortise lock deadlocks'"
			}
		}
		if truncated {
			a.Logf("output truncated at %d steps", len(steps))
		}
		sections := []any{text}
		if pooled {
			sections = append(sections, queueSections(root, demand)...)
		}
		return cmp.Or(a.Print(cli.Object{
			"name": root.Name, "waiters": demand.Total, "pools": demand.Pools, "steps": steps,
			"limit": root.Limit, "limit_setting": root.LimitSetting, "permits_held": root.PermitsHeld,
			"incomplete": g.Incomplete || truncated || demand.Partial || demand.Truncated,
		}, sections...), free)
	})
}

type deadlock struct {
	// Cycle lists the waits. The holder of each is the waiter of the next.
	Cycle []diagnosis.Edge
	// Suspected is set if a session evidently runs several goroutines. Evidence then explains why.
	Suspected bool
	Evidence  string
	// Command breaks the cycle.
	Command string
}

func (d deadlock) String() string {
	text := "deadlock of " + cli.Plural(len(d.Cycle), "session")
	if d.Suspected {
		text = "suspected " + text + " (" + d.Evidence + ", so it may still release)"
	}
	for _, e := range d.Cycle {
		text += "\n  " + describeEdge(e)
	}
	return text + "\n  to break it: " + d.Command
}

// Deadlocks is the result of lock deadlocks.
type Deadlocks struct {
	Deadlocks  []any
	Incomplete bool
}

// DeadlocksOf returns the cycles in a graph.
func DeadlocksOf(g *diagnosis.Graph) Deadlocks {
	found, complete := g.Deadlocks()
	r := Deadlocks{Incomplete: g.Incomplete || !complete}
	for _, d := range found {
		r.Deadlocks = append(r.Deadlocks, deadlock{d.Cycle, d.Suspected != "", d.Suspected, d.Command()})
	}
	return r
}

func newLockDeadlocks(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "deadlocks",
		Short: "Find sessions that wait for each other in a cycle",
		Long: cli.Example("mortise lock deadlocks") +
			`Reports up to 100 cycles of waits, across all shards, each with a command that ends
its most recent hold. It releases nothing itself. Exits with 3 if there is a cycle.

A session can be shared by goroutines, and one of them may release a lock while
another waits. A cycle is reported as suspected if a session shows signs of that: it
has several waits, waits for its own lock, or acquired a lock while it was waiting.
Even without such signs, check the clients before a forced release.

The callers of a pool are in a cycle only if too few of its names can become free.
Nested 'lock run' commands have separate sessions, so their cycles are not found.
` + graphHelp + cli.ExitCodes(3, 69),
	}
	minAge := cli.Bounded(c, new(time.Second), "min-age", 0, 0, "ignore holds and waits that are more recent")
	return a.Query(c, func(ctx context.Context, _ []string) error {
		g, err := a.waitGraph(ctx, *minAge)
		if err != nil {
			return err
		}
		r := DeadlocksOf(g)
		if r.Incomplete && !g.Incomplete {
			a.Logf("the search stopped early, because there are too many holds and waits")
		}
		if len(r.Deadlocks) == 0 {
			return a.Print(r, "no deadlocks found")
		}
		return cmp.Or(a.Print(r, r.Deadlocks...),
			cli.Errorf(cli.Degraded, "", "found %s", cli.Plural(len(r.Deadlocks), "cycle")))
	})
}
