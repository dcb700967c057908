package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/placement/diagnosis"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// hotName is the JSON output for a frequently acquired lock.
type hotName struct {
	Name string `json:"name"`
	// Tier is strict or fast. A fast lock has only its name and rates.
	Tier  string `json:"tier"`
	Shard uint32 `json:"shard"`
	// Leader names the shard's leader, or is empty if it is unknown.
	Leader string `json:"leader"`
	// AcquiresPerS is estimated over the last minute. It exceeds the true rate by 0 to ErrorBoundPerS.
	AcquiresPerS   float64 `json:"acquires_per_s"`
	ErrorBoundPerS float64 `json:"error_bound_per_s"`
	// Waiters is the current queue length, or -1 if the shard did not respond.
	Waiters int64 `json:"waiters"`
	// Share is the lock's estimated fraction of the shard's acquires, 0 to 1.
	Share float64 `json:"share"`
	// RejectedPerS is the part of AcquiresPerS that the lock's quota rejected recently.
	RejectedPerS float64 `json:"rejected_per_s"`
	// MeanWaitMS is the mean duration of the waits that ended recently.
	MeanWaitMS float64 `json:"mean_wait_ms"`
	// BusiestClient is the client name with the most acquires, or empty for a lock that has only just become busy.
	BusiestClient string `json:"busiest_client"`
	// Hint suggests a remedy. It may be empty.
	Hint string `json:"hint"`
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
	case migrationOf(m, n.Shard) != 0:
		return migratingHint
	case diagnosis.Dominates(n):
		return "run 'mortise shard isolate " + shellQuote(n.Name) + "', or " + finerLocksHint
	}
	return balancerHint(m) + fmt.Sprintf(", or run 'mortise shard split %d'", n.Shard)
}

// isolated reports whether the shard owns exactly one name hash.
func isolated(m *placementv1.Map, id uint32) bool {
	for _, s := range m.GetShards() {
		if s.Id == id {
			return len(s.Owns) == 1 && s.Owns[0].HashFirst == s.Owns[0].HashLast
		}
	}
	return false
}

const (
	// Limits on the Describe calls that fetch queue lengths.
	describeTimeout        = time.Second
	maxConcurrentDescribes = 32
)

// waiters returns the queue length of each lock, or -1 where it is unavailable. The rates are useful without
// queue lengths, so it fails only when interrupted.
func (a *app) waiters(ctx context.Context, of []*placementv1.NameLoad) ([]int64, error) {
	out := make([]int64, len(of))
	_, err := call(ctx, a, "hot names", func(ctx context.Context, cc *grpc.ClientConn) (_ struct{}, err error) {
		var next, responded atomic.Int64
		var wg sync.WaitGroup
		for range min(maxConcurrentDescribes, len(of)) {
			wg.Go(func() {
				for i := next.Add(1) - 1; i < int64(len(of)); i = next.Add(1) - 1 {
					one, cancel := context.WithTimeout(ctx, describeTimeout)
					r, err := lockClient(cc).Describe(one, &lockv1.DescribeRequest{Name: of[i].Name})
					cancel()
					if out[i] = -1; err == nil {
						out[i] = int64(r.Waiters)
						responded.Add(1)
					}
				}
			})
		}
		wg.Wait()
		if responded.Load() == 0 && len(of) > 0 {
			err = status.Error(codes.Unavailable, "all Describe calls failed")
		}
		return struct{}{}, err
	})
	if cliErr, ok := errors.AsType[*Error](err); ok && cliErr.Kind == Interrupted {
		return nil, err
	}
	return out, nil
}

// hotNameList is the JSON output of hot names.
type hotNameList struct {
	Names []hotName `json:"names"`
}

func newHotNames(a *app) *cobra.Command {
	var limit uint32
	var tier tierFlag
	c := &cobra.Command{
		Use:   "names",
		Short: "List the most frequently acquired locks",
		Long: example("mortise hot names --limit 50") +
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
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	hotLimit(c, &limit)
	tier.add(c)
	c.Flag("tier").Usage, c.Flag("tier").DefValue = "list only strict or only fast locks", ""
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := checkHotLimit(cmd, limit); err != nil {
			return err
		}
		r, m, err := a.loads(cmd.Context(), "hot names", limit, a.visibleMap)
		if err != nil {
			return err
		}
		leaders := map[uint32]string{}
		for _, s := range r.Shards {
			if s.LeaderNode != 0 {
				leaders[s.Shard] = nodeName(m, s.LeaderNode)
			}
		}
		rows := []hotName{}
		if cmd.Flags().Changed("tier") {
			keepTier(r, tier.Tier)
		}
		waiters, err := a.waiters(cmd.Context(), r.Names)
		if err != nil {
			return err
		}
		for i, n := range r.Names {
			rows = append(rows, hotName{
				n.Name, mortise.Strict.String(), n.Shard, leaders[n.Shard], n.Rate, n.ErrorBound, waiters[i], n.Share,
				n.RejectedRate, n.MeanWaitMs, n.BusiestClient, nameHint(m, n),
			})
		}
		for _, n := range r.FastNames {
			rows = append(rows, hotName{
				Name: n.Name, Tier: mortise.Fast.String(), Waiters: -1,
				AcquiresPerS: n.Rate, ErrorBoundPerS: n.ErrorBound,
			})
		}
		slices.SortStableFunc(rows, func(a, b hotName) int { return cmp.Compare(b.AcquiresPerS, a.AcquiresPerS) })
		rows = rows[:min(int(limit), len(rows))]
		var table [][]string
		for _, h := range rows {
			table = append(table, h.cells())
		}
		return a.print(hotNameList{Names: rows},
			"NAME TIER SHARD LEADER ACQUIRES/S MAX-OVERCOUNT REJECTED/S WAITERS WAIT SHARE TOP-CLIENT HINT", table)
	}
	return a.watchable(c)
}

// keepTier removes the names of the other tier from r.
func keepTier(r *placementv1.LoadsResponse, tier mortise.Tier) {
	if tier == mortise.Fast {
		r.Names = nil
	} else {
		r.FastNames = nil
	}
}

func (h hotName) cells() []string {
	shard, share, rejected, waiters, wait := "-", "-", "-", "-", "-"
	if h.Tier == mortise.Strict.String() {
		shard, share, rejected = fmt.Sprint(h.Shard), fmt.Sprintf("%.0f%%", 100*h.Share), formatRate(h.RejectedPerS)
	}
	if h.MeanWaitMS > 0 {
		wait = formatMicros(uint64(h.MeanWaitMS * 1e3))
	}
	if h.Waiters >= 0 {
		waiters = fmt.Sprint(h.Waiters)
	}
	return []string{
		h.Name, h.Tier, shard, orDash(h.Leader), formatRate(h.AcquiresPerS), formatRate(h.ErrorBoundPerS),
		rejected, waiters, wait, share, orDash(h.BusiestClient), orDash(h.Hint),
	}
}
