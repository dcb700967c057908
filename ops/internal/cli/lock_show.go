package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
)

// holderRow, waiterRow and lockRow are the JSON output of lock ls, show and watch.
type holderRow struct {
	Client    string `json:"client"`
	Token     uint64 `json:"token"`
	Mode      string `json:"mode"`
	Permits   uint32 `json:"permits"`
	HeldForMS uint64 `json:"held_for_ms"`
	GrantedAt string `json:"granted_at"`
	Session   string `json:"session"`
	Value     string `json:"value,omitempty"`
}

type waiterRow struct {
	Client    string `json:"client"`
	Mode      string `json:"mode"`
	Permits   uint32 `json:"permits"`
	WaitingMS uint64 `json:"waiting_ms"`
	Session   string `json:"session"`
}

type lockRow struct {
	Name      string      `json:"name"`
	Mode      string      `json:"mode"`
	Limit     uint32      `json:"limit"`
	Holders   []holderRow `json:"holders"`
	Waiters   uint64      `json:"waiters"`
	Queue     []waiterRow `json:"queue"`
	DelayedMS uint64      `json:"delayed_ms"`
	Shard     uint32      `json:"shard"`
	// MinHoldToken is set if DelayedMS is due to the minimum hold of the ended hold with that token.
	MinHoldToken uint64 `json:"min_hold_token,omitempty"`

	version string // for a blocking Describe
}

func modeName(m lockv1.Mode) string {
	if m == lockv1.Mode_MODE_UNSPECIFIED {
		return ""
	}
	return enumName(m, "MODE_")
}

func lockRowOf(d *lockv1.DescribeResponse) lockRow {
	r := lockRow{
		Name: d.Name, Mode: modeName(d.Mode), Limit: d.Limit, Holders: []holderRow{}, Waiters: d.Waiters,
		Queue: []waiterRow{}, DelayedMS: d.DelayedMs, Shard: d.Shard, MinHoldToken: d.MinHoldToken,
		version: d.Version,
	}
	for _, h := range d.Holders {
		r.Holders = append(r.Holders, holderRow{
			h.Client, h.Token, modeName(h.Mode), h.Permits, h.HeldForMs,
			time.UnixMilli(h.GrantedUnixMs).UTC().Format(time.RFC3339Nano), h.Session, h.Value,
		})
	}
	for _, w := range d.Queue {
		r.Queue = append(r.Queue, waiterRow{w.Client, modeName(w.Mode), w.Permits, w.WaitingMs, w.Session})
	}
	return r
}

// cells returns one table row per holder.
func (r lockRow) cells() [][]string {
	if len(r.Holders) == 0 {
		holder := "-"
		if r.MinHoldToken != 0 {
			holder = "(minimum hold: " + formatMillis(r.DelayedMS) + " left)"
		} else if r.DelayedMS > 0 {
			holder = "(lock-delay: " + formatMillis(r.DelayedMS) + " left)"
		}
		return [][]string{{r.Name, orDash(r.Mode), "-", holder, "-", "-", fmt.Sprint(r.Waiters)}}
	}
	var out [][]string
	for _, h := range r.Holders {
		token := "-" // not revealed in the fast tier
		if h.Token != 0 {
			token = fmt.Sprint(h.Token)
		}
		out = append(out, []string{
			r.Name, h.Mode, formatPermits(h.Permits, r.Limit), orDash(h.Client), token, formatMillis(h.HeldForMS),
			fmt.Sprint(r.Waiters),
		})
	}
	return out
}

// cellsWithSession returns cells with an additional SESSION column.
func (r lockRow) cellsWithSession() [][]string {
	rows := r.cells()
	for i := range rows {
		session := "-"
		if i < len(r.Holders) {
			session = orDash(r.Holders[i].Session)
		}
		rows[i] = append(rows[i], session)
	}
	return rows
}

// withValues adds a VALUE column to the lock's table if a holder has a value. Values are quoted, because they may
// contain control characters.
func (r lockRow) withValues(header string, rows [][]string) (string, [][]string) {
	if !slices.ContainsFunc(r.Holders, func(h holderRow) bool { return h.Value != "" }) {
		return header, rows
	}
	for i, h := range r.Holders {
		rows[i] = append(rows[i], strconv.Quote(h.Value))
	}
	return header + " VALUE", rows
}

const lockHeader = "NAME MODE PERMITS HOLDER TOKEN HELD WAITERS"

// formatPermits formats the permits of a counted lock in the syntax of --permits.
func formatPermits(n, limit uint32) string {
	if limit == 0 {
		return "-"
	}
	return fmt.Sprintf("%d/%d", n, limit)
}

func lockClient(cc *grpc.ClientConn) lockv1.LockServiceClient { return lockv1.NewLockServiceClient(cc) }

// lockList is the JSON output of lock ls.
type lockList struct {
	Locks             []lockRow `json:"locks"`
	Truncated         bool      `json:"truncated"`
	UnreachableShards []uint32  `json:"unreachable_shards"`
}

func newLockLs(a *app) *cobra.Command {
	var limit int
	c := &cobra.Command{
		Use:   "ls [PREFIX]",
		Short: "List the locks in use",
		Long: example("mortise lock ls invoice/ -o json") +
			`Lists strict locks that have a holder, a waiter, a lock-delay or a minimum hold,
sorted by name. With PREFIX, lists only names that start with it.
` +
			partialListHelp + exitCodesHelp(69),
		Aliases: []string{"list"},
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 {
				return usagef("mortise lock ls PREFIX", "mortise lock ls takes at most one prefix, got %s",
					plural(len(args), "argument"))
			}
			return nil
		},
	}
	a.complete(a.outputFlags(c), a.lockNames)
	c.Flags().IntVar(&limit, "limit", 1000, "maximum number of locks to show")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		prefix := strings.Join(args, "")
		if limit < 1 {
			return usagef("mortise lock ls --limit 1000", "--limit must be at least 1, got %d", limit)
		}
		rows := []lockRow{}
		var unreachable []uint32
		page, more := "", true
		for more && len(rows) < limit {
			r, err := call(cmd.Context(), a, "lock ls",
				func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.ListResponse, error) {
					return lockClient(cc).List(ctx, &lockv1.ListRequest{
						Prefix: prefix, PageToken: page, PageSize: new(uint32(min(limit-len(rows), 1000))),
					})
				})
			if err != nil {
				return err
			}
			for _, d := range r.Locks {
				rows = append(rows, lockRowOf(d))
			}
			unreachable = append(unreachable, r.UnreachableShards...)
			page, more = r.NextPageToken, r.NextPageToken != ""
		}
		var table [][]string
		for _, r := range rows {
			table = append(table, r.cells()...)
		}
		if more {
			a.logf("output truncated at %d locks; raise --limit or use a longer prefix", limit)
		}
		unreachable = a.warnUnreachable(unreachable)
		return a.print(lockList{Locks: rows, Truncated: more, UnreachableShards: unreachable},
			lockHeader, table)
	}
	return c
}

func (a *app) describe(ctx context.Context, name string, tier tierFlag) (lockRow, error) {
	return a.describeChange(ctx, name, tier, "", 0)
}

// describeChange is like describe, but blocks for up to wait while the lock's holders have the given version, unless
// that is empty.
func (a *app) describeChange(
	ctx context.Context, name string, tier tierFlag, version string, wait time.Duration,
) (lockRow, error) {
	req := &lockv1.DescribeRequest{Name: name, Tier: tier.proto()}
	if version != "" {
		req.Version, req.WaitMs = version, new(uint64(min(wait, 30*time.Second).Milliseconds()))
	}
	d, err := call(ctx, a, "lock show "+name,
		func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.DescribeResponse, error) {
			return lockClient(cc).Describe(ctx, req)
		})
	if err != nil {
		return lockRow{}, err
	}
	r := lockRowOf(d)
	r.Name = name
	return r, nil
}

func newLockShow(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "show NAME",
		Short: "Show a lock's holders and waiters",
		Long: example("mortise lock show invoice/7") +
			`Shows the holders and waiters of a lock, using a linearizable read. The session IDs
can be passed to 'mortise session revoke'. Exits with 66 if the lock is free.

With --tier fast, shows the fast lock of that name. That read is not linearizable.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one name"),
	}
	var tier tierFlag
	tier.add(c)
	a.complete(a.outputFlags(c), a.lockNames)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r, err := a.describe(cmd.Context(), args[0], tier)
		if err != nil {
			return err
		}
		header, table := r.withValues(lockHeader+" SESSION", r.cellsWithSession())
		if a.output == "json" {
			err = a.printJSON(r, "  ")
		} else if err = a.print(nil, header, table); err == nil && len(r.Queue) > 0 {
			var rows [][]string
			for i, w := range r.Queue {
				rows = append(rows, []string{
					fmt.Sprint(i), w.Client, w.Mode, formatPermits(w.Permits, r.Limit), formatMillis(w.WaitingMS),
					orDash(w.Session),
				})
			}
			fmt.Fprintln(a.Out)
			err = a.print(nil, "POSITION WAITER MODE PERMITS WAITING SESSION", rows)
		}
		if err == nil && len(r.Holders) == 0 && r.Waiters == 0 && r.DelayedMS == 0 {
			return &Error{Kind: NotFound, Err: fmt.Errorf("lock %s is free in the %v tier", r.Name, tier.Tier)}
		}
		return err
	}
	return c
}

func newLockWatch(a *app) *cobra.Command {
	var interval time.Duration
	c := &cobra.Command{
		Use:   "watch NAME",
		Short: "Show a lock whenever it changes",
		Long: example("mortise lock watch invoice/7 -o json") +
			`Prints a lock whenever its holders or waiters have changed, until interrupted. A
change of holders is reported at once; waiters and fast locks are polled. Short-lived
states can be missed. With -o json, prints one line per change, with a timestamp in
"at".
` + exitCodesHelp(69),
		Args: exactArgs(1, "one name"),
	}
	a.complete(a.outputFlags(c), a.lockNames)
	var tier tierFlag
	tier.add(c)
	c.Flags().DurationVar(&interval, "interval", 500*time.Millisecond,
		"polling interval for waiters and fast locks, at least 100ms")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if interval < 100*time.Millisecond {
			return usagef("mortise lock watch --interval 500ms NAME", "--interval must be at least 100ms, got %v",
				interval)
		}
		last, version := "", ""
		for {
			r, err := a.describeChange(cmd.Context(), args[0], tier, version, interval)
			if e, ok := errors.AsType[*Error](err); ok && e.Kind == Interrupted {
				return nil
			}
			if err != nil {
				return err
			}
			if now := r.fingerprint(); now != last {
				last = now
				if a.output == "json" {
					err = a.printJSON(struct {
						At string `json:"at"`
						lockRow
					}{time.Now().UTC().Format(time.RFC3339Nano), r}, "")
				} else {
					fmt.Fprintln(a.Out, time.Now().Format(time.TimeOnly))
					header, table := r.withValues(lockHeader, r.cells())
					err = a.print(nil, header, table)
				}
				if err != nil {
					return err
				}
			}
			if version = r.version; version == "" && a.sleep(cmd.Context(), interval) != nil {
				return nil
			}
		}
	}
	return c
}

// fingerprint encodes the lock's state without elapsed times, for change detection.
func (r lockRow) fingerprint() string {
	r.Holders, r.Queue = slices.Clone(r.Holders), slices.Clone(r.Queue)
	for i := range r.Holders {
		r.Holders[i].HeldForMS = 0
	}
	for i := range r.Queue {
		r.Queue[i].WaitingMS = 0
	}
	r.DelayedMS = min(r.DelayedMS, 1)
	b, _ := json.Marshal(r) // cannot fail for these field types
	return string(b)
}
