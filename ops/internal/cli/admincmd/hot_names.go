package admincmd

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// hotName is a row of hot names. A fast lock has only its name and rates.
type hotName struct {
	*placementv1.NameLoad
	Tier mortise.Tier
	// LeaderNode is empty if the shard's leader is unknown.
	LeaderNode string
	// Waiters is the current queue length, or null if the shard did not respond.
	Waiters *uint64
	// Hint suggests a remedy. It may be empty.
	Hint string
}

// migratingHint replaces the advice to split or isolate while the shard already takes part in a migration.
const migratingHint = "a migration is in progress: mortise operator ls"

// finerLocksHint warns of the catch in partitioning a hot lock: each new name can have its own holder.
const finerLocksHint = "use one lock per independent resource (different names do not exclude each other)"

// nameHint suggests a remedy for a hot lock. A lock that dominates its shard can only be isolated; otherwise
// a split helps.
func nameHint(m *placementv1.Map, n *placementv1.NameLoad) string {
	switch {
	case n.Rate-n.ErrorBound < minHintRate:
		return ""
	case isolated(m, n.Shard):
		return "already isolated; " + finerLocksHint
	case placement.MigrationOf(m, n.Shard) != nil:
		return migratingHint
	case diagnosis.Dominates(n):
		return "run 'mortise shard isolate " + cli.Operand(n.Name) + "', or " + finerLocksHint
	}
	return splitHint(n.Shard)
}

// isolated reports whether the shard owns exactly one name hash.
func isolated(m *placementv1.Map, id uint32) bool {
	owns := placement.ShardByID(m, id).GetOwns()
	return len(owns) == 1 && owns[0].HashFirst == owns[0].HashLast
}

const (
	// Limits on the Describe calls that fetch queue lengths.
	describeTimeout        = time.Second
	maxConcurrentDescribes = 32
)

// countWaiters fills in the queue lengths that are available. The rates are useful without them, so it fails only when
// interrupted.
func (a app) countWaiters(ctx context.Context, rows []hotName) error {
	err := a.Try(ctx, func(ctx context.Context, cc *grpc.ClientConn) error {
		var next atomic.Int64
		var wg sync.WaitGroup
		for range min(maxConcurrentDescribes, len(rows)) {
			wg.Go(func() {
				for i := next.Add(1) - 1; i < int64(len(rows)); i = next.Add(1) - 1 {
					one, cancel := context.WithTimeout(ctx, describeTimeout)
					r, err := lockv1.NewLockServiceClient(cc).Describe(one, &lockv1.DescribeRequest{Name: rows[i].Name})
					cancel()
					if err == nil {
						rows[i].Waiters = &r.Waiters
					}
				}
			})
		}
		wg.Wait()
		if len(rows) > 0 && !slices.ContainsFunc(rows, func(h hotName) bool { return h.Waiters != nil }) {
			return status.Error(codes.Unavailable, "all Describe calls failed")
		}
		return nil
	})
	if cli.Is(err, cli.Interrupted) {
		return err
	}
	return nil
}

func newHotNames(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "names",
		Short: "List the most frequently acquired locks",
		Long: cli.Example("mortise hot names --limit 50") +
			`Lists locks by acquires per second over the last minute, busiest first. Rates are
estimated in bounded memory, so rarely used locks may be missing; 'mortise lock ls'
lists all locks in use.

  MAX-OVERCOUNT  how far ACQUIRES/S may exceed the true rate (it is never below)
  REJECTED/S     recent acquires that the lock's quota rejected
  WAITERS        current queue length
  WAIT           mean duration of the waits that ended recently
  SHARE          the lock's share of its shard's acquires
  TOP-CLIENT     the client name with the most acquires
  HINT           a suggested remedy

Fast locks have only rates, in which every retry of a waiting client counts.
Clients that use Redis directly are not counted.

Replacing one lock by N finer-grained locks allows N concurrent holders. That is
safe only if each protected resource always maps to the same lock name.
` + cli.ExitCodes(69),
	}
	limit := hotLimit(c)
	var tier cli.TierFlag
	tier.Add(c)
	c.Flag("tier").Usage, c.Flag("tier").DefValue = "list only strict or only fast locks", ""
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		r, err := a.Driver.Loads(ctx, &placementv1.LoadsRequest{Names: *limit})
		if err != nil {
			return err
		}
		m, err := a.VisibleMap(ctx)
		if err != nil {
			return err
		}
		if tier.Tier == mortise.Fast {
			r.Names = nil
		} else if c.Flags().Changed("tier") {
			r.FastNames = nil
		}
		leaders := map[uint32]string{}
		for _, s := range r.Shards {
			leaders[s.Shard] = cli.NodeName(m, s.LeaderNode)
		}
		var rows []hotName
		for _, n := range r.Names {
			rows = append(rows, hotName{n, mortise.Strict, leaders[n.Shard], nil, nameHint(m, n)})
		}
		if err := a.countWaiters(ctx, rows); err != nil {
			return err
		}
		for _, n := range r.FastNames {
			rows = append(rows, hotName{NameLoad: n, Tier: mortise.Fast})
		}
		slices.SortStableFunc(rows, func(a, b hotName) int { return cmp.Compare(b.Rate, a.Rate) })
		rows = rows[:min(int(*limit), len(rows))]
		t := cli.NewTable(
			"NAME TIER SHARD LEADER ACQUIRES/S MAX-OVERCOUNT REJECTED/S WAITERS WAIT SHARE TOP-CLIENT HINT")
		for _, h := range rows {
			strict := h.Tier == mortise.Strict
			t.Add(h.Name, h.Tier, cli.If(strict, h.Shard), h.LeaderNode, h.Rate, h.ErrorBound,
				cli.If(strict, h.RejectedRate), cli.IfSet(h.Waiters), cli.Micros(uint64(h.MeanWaitMs*1e3)),
				cli.If(strict, cli.Percent(h.Share)), h.BusiestClient, h.Hint)
		}
		return a.Print(cli.Object{"names": rows}, t)
	})
}
