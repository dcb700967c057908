package lockcmd

import (
	"context"
	"fmt"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/internal/observe/diagnosis/collect"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// demand reads who waits for a lock in pools.
func (a app) demand(ctx context.Context, l *lockv1.DescribeResponse) (diagnosis.Demand, error) {
	if len(l.Pools) == 0 {
		return diagnosis.NewDemand(l, nil), nil
	}
	return cli.Collect(ctx, a.App, func(ctx context.Context, invoke collect.Invoke) (diagnosis.Demand, error) {
		return collect.Demand(ctx, invoke, l), nil
	})
}

// unreadDemand returns the demand for a lock whose pools have not been read.
func unreadDemand(l *lockv1.DescribeResponse) diagnosis.Demand {
	d := diagnosis.NewDemand(l, nil)
	d.Partial = len(l.Pools) > 0
	return d
}

// waitersCell formats the number of waiters for a table.
func waitersCell(d diagnosis.Demand) string {
	if d.Partial {
		return fmt.Sprint(d.Total, "+pool")
	}
	if d.Truncated {
		return fmt.Sprint(d.Total, "+")
	}
	return fmt.Sprint(d.Total)
}

// describePool returns the words by which a message refers to a pool.
func describePool(p *lockv1.Pool) string {
	if p.Size == 0 {
		return "the pool " + p.Turn
	}
	return "a pool of " + cli.Plural(p.Size, "name")
}

// poolSections returns a heading and a table of callers for each pool.
func poolSections(d diagnosis.Demand) (sections []any) {
	for _, p := range d.Pools {
		if p.Problem != "" {
			sections = append(sections, fmt.Sprintf("%s waits for this lock; its callers are unknown, because %s (%s)",
				describePool(p.Pool), p.Problem, p.Turn))
			continue
		}
		text := describePool(p.Pool) + " has " + cli.Plural(p.Waiters, "waiting caller")
		if p.Size > 0 {
			text += fmt.Sprintf(", queued at %s; the first needs %s", p.Turn, cli.Plural(p.Count, "name"))
		}
		t := cli.NewTable("POSITION CALLER WAITING SESSION")
		for i, w := range p.Callers {
			waiting := cli.Millis(w.WaitingMs)
			if i == 0 {
				waiting += " as first"
			}
			t.Add(i+1, w.Client, waiting, w.Session)
		}
		text += "\n" + t.String()
		if more := p.Waiters - uint64(len(p.Callers)); more > 0 {
			text += fmt.Sprintf("and %d more", more)
		}
		sections = append(sections, text)
	}
	if d.Truncated {
		sections = append(sections, "more pools wait for this lock than can be listed")
	}
	return sections
}
