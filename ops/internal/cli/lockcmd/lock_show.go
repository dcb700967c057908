package lockcmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
)

// lockTable has one row for each holder. With details it also shows their sessions, and any values. Values are quoted,
// because they may contain control characters. Without details it adds the value of a reservation to its description.
func lockTable(
	details bool, demand func(*lockv1.DescribeResponse) diagnosis.Demand, locks ...*lockv1.DescribeResponse,
) *cli.Table {
	header := []string{"NAME", "MODE", "PERMITS", "HOLDER", "TOKEN", "HELD", "WAITERS"}
	if details {
		header = append(header, "SESSION")
		hasValue := func(h *lockv1.Holder) bool { return h.Options.GetValue() != "" }
		if slices.ContainsFunc(locks[0].Holders, hasValue) {
			header = append(header, "VALUE")
		}
	}
	t := cli.NewTable(strings.Join(header, " "))
	add := func(cells ...any) { t.Add(cells[:len(header)]...) }
	for _, l := range locks {
		reserved, waiters := cli.Parenthesize(describeWithValue(l.Reservation)), waitersCell(demand(l))
		if details {
			reserved = cli.Parenthesize(describeReservation(l.Reservation))
		}
		if lockv1.IsTurn(l.Name) && len(l.Holders) > 0 {
			add(l.Name, "pool", nil, "(first waiter: "+l.Holders[0].Client+")", nil, nil, waiters, nil, nil)
			continue
		}
		for _, h := range l.Holders {
			token := cli.If(h.Token != 0, h.Token) // not revealed in the fast tier
			add(l.Name, h.Mode, permits(h.Permits, l), h.Client+reserved, token, cli.Millis(h.HeldForMs),
				waiters, h.Session, strconv.Quote(h.Options.GetValue()))
		}
		if l.HoldersOmitted > 0 {
			add(l.Name, l.Mode, nil, "("+cli.Plural(l.HoldersOmitted, "more holder")+")", nil, nil, waiters, nil, nil)
		}
		if len(l.Holders) == 0 {
			delay := "(lock-delay: "
			if l.MinHoldOwner != "" {
				delay = "(minimum hold of " + l.MinHoldOwner + ": "
			} else if l.MinHoldToken != 0 {
				delay = "(minimum hold: "
			}
			holder := cli.If(l.DelayedMs > 0, delay+cli.Millis(l.DelayedMs)+" left)")
			if reserved != "" {
				holder = strings.TrimSpace(reserved)
			} else if l.Mode == lockv1.Mode_MODE_COUNTED && l.Limit == 0 {
				holder = "(paused: limit 0)"
			}
			add(l.Name, l.Mode, nil, holder, nil, nil, waiters, nil)
		}
	}
	return t
}

// describeReservation returns "" for nil.
func describeReservation(r *lockv1.Reservation) string {
	if r == nil {
		return ""
	}
	since := ""
	if r.ReservedUnixMs != 0 {
		since = " since " + time.UnixMilli(r.ReservedUnixMs).UTC().Format(time.RFC3339)
	}
	return fmt.Sprintf("reserved by %s%s, %s left", r.Client, since, cli.Millis(r.RemainingMs))
}

// describeMinHold returns "" unless the lock's holder has acquired it with a minimum hold.
func describeMinHold(l *lockv1.DescribeResponse) string {
	for _, h := range l.Holders {
		if ms := diagnosis.MinHoldAtAcquire(h); ms > 0 {
			return "acquired with a minimum hold of " + cli.Millis(ms) + ", which a force release also ends"
		}
	}
	return ""
}

// describeWithValue is like describeReservation, but adds the value.
func describeWithValue(r *lockv1.Reservation) string {
	if r.GetValue() == "" {
		return describeReservation(r)
	}
	return fmt.Sprintf("%s, value %q", describeReservation(r), r.Value)
}

// permits formats the permits of a counted lock in the syntax of --permits.
func permits(n uint32, l *lockv1.DescribeResponse) any {
	return cli.If(l.Mode == lockv1.Mode_MODE_COUNTED, fmt.Sprintf("%d/%d", n, l.Limit))
}

// checkInUse returns an error if the lock is free.
func checkInUse(l *lockv1.DescribeResponse, tier mortise.Tier) error {
	if len(l.Holders) == 0 && l.Waiters == 0 && l.DelayedMs == 0 {
		return cli.Errorf(cli.NotFound, "", "lock %s is free in the %v tier", l.Name, tier)
	}
	return nil
}

const partialListHelp = `
If only some shards respond, their rows are shown and the exit code is 0. The
other shards are named on standard error, and in unreachable_shards of -o json.
`

// checkListing warns if a listing is incomplete, and returns a result that says so. limit describes where a truncated
// listing ends, and the remedy.
func (a app) checkListing(truncated bool, unreachable []uint32, limit string) cli.Object {
	if truncated {
		a.Logf("output truncated at %s", limit)
	}
	slices.Sort(unreachable)
	if unreachable = slices.Compact(unreachable); len(unreachable) > 0 {
		a.Logf("the list is incomplete; unreachable shards: %s (see mortise cluster status)",
			strings.Trim(fmt.Sprint(unreachable), "[]"))
	}
	return cli.Object{"truncated": truncated, "unreachable_shards": unreachable}
}

// maxPage is the server's limit on one page of locks.
const maxPage = 1000

// lockOrders has the values of --sort.
var lockOrders = map[string]lockv1.ListOrder{
	"name":    lockv1.ListOrder_LIST_ORDER_UNSPECIFIED,
	"age":     lockv1.ListOrder_LIST_ORDER_AGE,
	"waiters": lockv1.ListOrder_LIST_ORDER_WAITERS,
}

func newLockLs(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls [PREFIX]",
		Short: "List the locks in use",
		Long: cli.Example("mortise lock ls invoice/ -o json") +
			`Lists strict locks that have a holder, a waiter, a reservation, a lock-delay or a
minimum hold, sorted by name. With PREFIX, lists only names that start with it.

--sort age lists the oldest grants first, and --sort waiters the longest queues.
Both compare the locks of all shards, and show at most the first 1,000. After a
failover, HELD can be less than the age, which is taken from the wall clock.

A row with the mode pool counts the callers that wait for any name of a pool. Those
names have +pool in WAITERS, and 'mortise lock show' lists the callers.
` +
			partialListHelp + cli.ExitCodes(69),
		Args: cli.RangeArgs(0, 1, "at most one prefix"),
	}
	a.Complete(c, a.LockNames)
	limit := cli.Bounded(c, new(1000), "limit", 1, 0, "maximum number of locks to show")
	sortBy := c.Flags().String("sort", "name", "order of the locks: name, age or waiters")
	return a.Listing(c, func(ctx context.Context, args []string) error {
		order, ok := lockOrders[cli.Keyword(*sortBy)]
		if !ok {
			return cli.Usagef("mortise lock ls --sort age", "--sort must be name, age or waiters, got %q", *sortBy)
		}
		ctx, done := cli.ReuseConnection(ctx)
		defer done()
		q := &lockv1.ListRequest{Prefix: strings.Join(args, ""), Order: order}
		var truncated, restricted bool
		var locks []*lockv1.DescribeResponse
		var unreachable []uint32
		for more := true; more; more = q.PageToken != "" && len(locks) < *limit {
			q.PageSize = new(uint32(min(*limit-len(locks), maxPage)))
			r, err := a.Locks.List(ctx, q)
			if err != nil {
				return err
			}
			locks, unreachable = append(locks, r.Locks...), append(unreachable, r.UnreachableShards...)
			q.PageToken, truncated, restricted = r.NextPageToken, r.Truncated, r.Restricted
		}
		if len(locks) == 0 {
			a.explainStar(q.Prefix)
		}
		if restricted {
			a.Logf("the list has only the locks that you may read")
		}
		remedy := fmt.Sprint(*limit, " locks; raise --limit or use a longer prefix")
		if truncated && *limit >= maxPage {
			remedy = fmt.Sprint(maxPage, " locks; use a longer prefix")
		}
		r := a.checkListing(truncated || q.PageToken != "", unreachable, remedy)
		r["locks"] = locks
		return a.Print(r, lockTable(false, unreadDemand, locks...))
	})
}

// explainStar is for a prefix that has matched nothing. Names can contain a *, so such a prefix is not an error.
func (a app) explainStar(prefix string) {
	if before, _, found := strings.Cut(prefix, "*"); found {
		a.Logf("a * in a prefix is not a wildcard; the prefix %q matches all names that start with it", before)
	}
}

// lockDetails is the result of lock show.
type lockDetails struct {
	*lockv1.DescribeResponse
	// Goal is nil for a fast lock, and if the map cannot be read.
	Goal *health.Goal
	// Demand adds the callers of pools to the lock's own waiters.
	Demand diagnosis.Demand
}

// survivalGoal returns the goal of a strict lock. It evaluates and describes only the goal region, because the
// evaluation queries every node. It reads the gateway's own map, so that it does not depend on the meta shard.
func (a app) survivalGoal(ctx context.Context, name string) (_ *health.Goal, text string) {
	r, err := a.Placement.GetMap(ctx, &placementv1.GetMapRequest{})
	pin := placement.PinOf(r.GetMap(), name)
	if err != nil || pin == nil {
		return nil, ""
	}
	if !pin.SurvivesRegion {
		return new(health.GoalOf(nil, pin)), ""
	}
	g := health.GoalOf(a.StatusIfAvailable(ctx), pin)
	text = fmt.Sprintf("home region %s, survival goal %s", g.Home, g.Survive)
	if g.Problem != "" {
		text += ": not met" + cli.Parenthesize(g.Problem)
	} else if g.Met != nil {
		text += ": met"
	}
	return &g, text
}

func newLockShow(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "show NAME",
		Short: "Show a lock's holders and waiters",
		Long: cli.Example("mortise lock show invoice/7") +
			`Shows the holders and waiters of a lock, using a linearizable read. The session IDs
can be passed to 'mortise session revoke'. Exits with 66 if the lock is free. If the
lock should survive the loss of a region, a last line says whether it would now.
For a reserved lock, it shows the reserving client, the start, the time left, the
handle and any value. WAITERS includes the callers of each pool that waits for the
lock, which are listed in order. A pool is omitted unless you may read its first name.
For a counted lock, it shows the limit, its origin and the permits in use.

With --tier fast, shows the fast lock of that name. That read is not linearizable.
` + cli.ExitCodes(66, 69),
		Args: oneName,
	}
	var tier cli.TierFlag
	tier.Add(c)
	a.Complete(c, a.LockNames)
	return a.Query(c, func(ctx context.Context, args []string) error {
		l, err := a.Locks.Describe(ctx, &lockv1.DescribeRequest{Name: args[0], Tier: tier.Proto()})
		if err != nil {
			return err
		}
		demand, err := a.demand(ctx, l)
		if err != nil {
			return err
		}
		details, goal := lockDetails{DescribeResponse: l, Demand: demand}, ""
		if tier.Tier == mortise.Strict {
			details.Goal, goal = a.survivalGoal(ctx, l.Name)
		}
		handle := ""
		if l.Reservation != nil {
			handle = "reservation handle: " + l.Reservation.Handle
		}
		if value := l.Reservation.GetValue(); value != "" {
			handle += "\nreservation value: " + strconv.Quote(value)
		}
		holders := lockTable(true, func(*lockv1.DescribeResponse) diagnosis.Demand { return demand }, l)
		sections := slices.Concat([]any{holders}, queueSections(l, demand),
			[]any{diagnosis.DescribeLimit(l), describeMinHold(l), handle, goal})
		return cmp.Or(a.Print(details, sections...), checkInUse(l, tier.Tier))
	})
}

// queueSections lists the waiters of a lock, and then the callers of its pools, which get only a lock without waiters.
func queueSections(l *lockv1.DescribeResponse, d diagnosis.Demand) []any {
	if lockv1.IsTurn(l.Name) {
		return poolSections(d)
	}
	queue := cli.NewTable("POSITION WAITER MODE PERMITS WAITING SESSION")
	for i, w := range l.Queue {
		queue.Add(i+1, w.Client, w.Mode, permits(w.Permits, l), cli.Millis(w.WaitingMs), w.Session)
	}
	if shown := uint64(len(l.Queue)); shown > 0 && shown < l.Waiters {
		queue.Add(nil, "("+cli.Plural(l.Waiters-shown, "more waiter")+")", nil, nil, nil, nil)
	}
	return append([]any{queue.IfAny()}, poolSections(d)...)
}

func newLockWatch(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "watch NAME",
		Short: "Show a lock whenever it changes",
		Long: cli.Example("mortise lock watch invoice/7 -o json") +
			`Prints a lock whenever its holders, reservation or waiters have changed, until
interrupted. Waiters and fast locks are polled; other changes are reported at once.
Short-lived states can be missed. With -o json, prints one line per change, with a
timestamp in "at". While the cluster is unreachable, it warns and keeps retrying.
` + cli.ExitCodes(77),
		Args: oneName,
	}
	var tier cli.TierFlag
	tier.Add(c)
	a.Complete(c, a.LockNames)
	interval := cli.Bounded(c, new(500*time.Millisecond), "interval", 100*time.Millisecond, 0,
		"polling interval for waiters and fast locks, at least 100ms")
	return a.Query(c, func(ctx context.Context, args []string) error {
		q := &lockv1.DescribeRequest{Name: args[0], Tier: tier.Proto()}
		reported := "" // the current outage
		for last := new(lockv1.DescribeResponse); ; {
			l, err := a.Locks.Describe(ctx, q)
			if now := withoutTimes(l); err == nil && !proto.Equal(now, last) {
				last, err = now, a.PrintUpdate(l, lockTable(true, unreadDemand, l))
			}
			outage, _ := cli.PendingIf(cli.Is(err, cli.Unreachable), err)
			if outage != "" && outage != reported {
				a.Logf("%s; retrying", outage)
			}
			reported = outage
			if outage != "" || err == nil && l.Version == "" {
				err = a.Sleep(ctx, *interval)
			} else if err == nil { // the next call blocks while the holders and the reservation are the same
				q.Version, q.WaitMs = l.Version, new(uint64(min(*interval, 30*time.Second).Milliseconds()))
			}
			if cli.Is(err, cli.Interrupted) {
				return nil
			} else if err != nil {
				return err
			}
		}
	})
}

// withoutTimes returns a copy of the lock without elapsed times, for change detection. It also omits the pools, which
// vanish for a moment whenever their first caller repeats its read.
func withoutTimes(l *lockv1.DescribeResponse) *lockv1.DescribeResponse {
	l = proto.CloneOf(cmp.Or(l, new(lockv1.DescribeResponse)))
	for _, h := range l.Holders {
		h.HeldForMs = 0
	}
	for _, w := range l.Queue {
		w.WaitingMs = 0
	}
	if l.Reservation != nil {
		l.Reservation.RemainingMs = 0
	}
	l.DelayedMs, l.Pools, l.PoolsTruncated = min(l.DelayedMs, 1), nil, false
	return l
}
