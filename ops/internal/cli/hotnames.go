package cli

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// hotName is the documented JSON of a busy name.
type hotName struct {
	Name  string `json:"name"`
	Shard uint32 `json:"shard"`
	// Who leads the shard; empty: nobody that is known.
	Leader string `json:"leader"`
	// Over the last minute; the true rate is at most error lower, and never higher.
	AcquiresPerS float64 `json:"acquires_per_s"`
	ErrorPerS    float64 `json:"error_per_s"`
	// How many wait for it now; -1: the shard did not answer in time.
	Waiters int64 `json:"waiters"`
	// Its part of the shard's acquires, 0 to 1; by the same rule as the rate.
	Share float64 `json:"share"`
	// What to do, in words; empty: nothing.
	Hint string `json:"hint"`
}

// migrating replaces the advice to split or isolate while the shard already takes part in a migration.
const migrating = "a migration is in progress: mortise operator ls"

// nameHint: one name can't be divided. It can be kept from holding up others, and a
// shard that is hot by many can be divided.
func nameHint(m *placementv1.Map, n *placementv1.NameLoad) string {
	finer := fmt.Sprintf("spread it over finer names, such as %s/0 to %s/7", n.Name, n.Name)
	switch {
	case n.Rate-n.ErrorBound < warm:
		return ""
	case isolated(m, n.Shard):
		return finer + ": it has a shard of its own, and one name can't be divided"
	case migrationOf(m, n.Shard) != 0:
		return migrating
	case surely(n) >= most:
		return finer + ", or keep it out of the way of others: mortise shard isolate " + n.Name
	}
	return patience(m) + fmt.Sprintf("; its shard has other work, and can be divided: mortise shard split %d", n.Shard)
}

// isolated: the shard has one name alone.
func isolated(m *placementv1.Map, id uint32) bool {
	for _, s := range m.GetShards() {
		if s.Id == id {
			return len(s.Owns) == 1 && s.Owns[0].HashFirst == s.Owns[0].HashLast
		}
	}
	return false
}

const (
	// describeWithin bounds the wait for one name's queue, describeAtOnce the names
	// that are asked for at a time.
	describeWithin = time.Second
	describeAtOnce = 32
)

// waiters asks how many wait for each name; -1: nobody said. It fails only if a
// signal ended it: the rates count without them.
func (a *app) waiters(ctx context.Context, of []*placementv1.NameLoad) ([]int64, error) {
	out := make([]int64, len(of))
	_, err := call(ctx, a, "hot names", func(ctx context.Context, cc *grpc.ClientConn) (_ struct{}, err error) {
		var next, answered atomic.Int64
		var asking sync.WaitGroup
		for range min(describeAtOnce, len(of)) {
			asking.Go(func() {
				for i := next.Add(1) - 1; i < int64(len(of)); i = next.Add(1) - 1 {
					one, cancel := context.WithTimeout(ctx, describeWithin)
					r, err := locks(cc).Describe(one, &lockv1.DescribeRequest{Name: of[i].Name})
					cancel()
					if out[i] = -1; err == nil {
						out[i] = int64(r.Waiters)
						answered.Add(1)
					}
				}
			})
		}
		asking.Wait()
		if answered.Load() == 0 && len(of) > 0 {
			err = status.Error(codes.Unavailable, "no queue was shown")
		}
		return struct{}{}, err
	})
	if own, ok := errors.AsType[*Error](err); ok && own.Kind == Interrupted {
		return nil, err
	}
	return out, nil
}

func newHotNames(a *app) *cobra.Command {
	var limit uint32
	c := &cobra.Command{
		Use:   "names",
		Short: "List the names that are asked for most",
		Long: example("mortise hot names --limit 50") + `Lists lock names by acquires per second over the last minute, the busiest first. They
are counted in little memory, so that a rate may be too high by ERROR at most; it is
never too low. WAITERS is how many wait for the name now, SHARE its part of the
acquires of its shard. HINT says what helps: to spread the name over finer ones, to
give it a shard of its own, or to divide its shard, which the cluster does by itself
where that lasts. Names that are asked for rarely are not known here; mortise lock ls
has them.
` + exits(69),
		Args: exactArgs(0, "no argument"),
	}
	a.reading(c)
	hotLimit(c, &limit)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := checkHotLimit(cmd, limit); err != nil {
			return err
		}
		r, m, err := a.loads(cmd.Context(), "hot names", limit)
		if err != nil {
			return err
		}
		leaders := map[uint32]string{}
		for _, s := range r.Shards {
			if s.LeaderNode != 0 {
				leaders[s.Shard] = nameOf(m, s.LeaderNode)
			}
		}
		rows := []hotName{}
		var table [][]string
		waiters, err := a.waiters(cmd.Context(), r.Names)
		if err != nil {
			return err
		}
		for i, n := range r.Names {
			h := hotName{n.Name, n.Shard, leaders[n.Shard], n.Rate, n.ErrorBound, waiters[i], n.Share, nameHint(m, n)}
			rows = append(rows, h)
			waits := "-"
			if h.Waiters >= 0 {
				waits = fmt.Sprint(h.Waiters)
			}
			table = append(table, []string{h.Name, fmt.Sprint(h.Shard), orDash(h.Leader), rate(h.AcquiresPerS), rate(h.ErrorPerS), waits, fmt.Sprintf("%.0f%%", 100*h.Share), orDash(h.Hint)})
		}
		return a.print(map[string]any{"names": rows}, "NAME SHARD LEADER ACQUIRES/S ERROR WAITERS SHARE HINT", table)
	}
	return a.watchable(c)
}
