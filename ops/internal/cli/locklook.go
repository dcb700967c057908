package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/user"
	"strings"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
)

// holderRow and lockRow are the documented JSON of lock ls, show and watch.
type holderRow struct {
	Client       string `json:"client"`
	Token        uint64 `json:"token"`
	Mode         string `json:"mode"`
	Permits      uint32 `json:"permits"`
	HeldForMS    uint64 `json:"held_for_ms"`
	GrantedSince string `json:"granted_at"`
	Session      string `json:"session"`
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
}

func modeName(m lockv1.Mode) string {
	if m == lockv1.Mode_MODE_UNSPECIFIED {
		return ""
	}
	return strings.ToLower(strings.TrimPrefix(m.String(), "MODE_"))
}

func rowOf(d *lockv1.DescribeResponse) lockRow {
	r := lockRow{Name: d.Name, Mode: modeName(d.Mode), Limit: d.Limit, Holders: []holderRow{}, Waiters: d.Waiters, Queue: []waiterRow{}, DelayedMS: d.DelayedMs, Shard: d.Shard}
	for _, h := range d.Holders {
		r.Holders = append(r.Holders, holderRow{h.Client, h.Token, modeName(h.Mode), h.Permits, h.HeldForMs, time.UnixMilli(h.GrantedUnixMs).UTC().Format(time.RFC3339Nano), h.Session})
	}
	for _, w := range d.Queue {
		r.Queue = append(r.Queue, waiterRow{w.Client, modeName(w.Mode), w.Permits, w.WaitingMs, w.Session})
	}
	return r
}

// cells is a lock as table rows, one per holder.
func (r lockRow) cells() [][]string {
	if len(r.Holders) == 0 {
		holder := "-"
		if r.DelayedMS > 0 {
			holder = "(nobody for " + ms(r.DelayedMS) + ": lock-delay)"
		}
		return [][]string{{r.Name, orDash(r.Mode), "-", holder, "-", "-", fmt.Sprint(r.Waiters)}}
	}
	var out [][]string
	for _, h := range r.Holders {
		out = append(out, []string{r.Name, h.Mode, permits(h.Permits, r.Limit), h.Client, fmt.Sprint(h.Token), ms(h.HeldForMS), fmt.Sprint(r.Waiters)})
	}
	return out
}

// cellsWithSession has one more column: by it a session can be revoked.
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

const lockHeader = "NAME MODE PERMITS HOLDER TOKEN HELD WAITERS"

// permits are those of a counted lock, as --permits takes them.
func permits(n, limit uint32) string {
	if limit == 0 {
		return "-"
	}
	return fmt.Sprintf("%d/%d", n, limit)
}

func locks(cc *grpc.ClientConn) lockv1.LockServiceClient { return lockv1.NewLockServiceClient(cc) }

func newLockLs(a *app) *cobra.Command {
	var limit int
	c := &cobra.Command{
		Use:   "ls [PREFIX]",
		Short: "List the locks in use",
		Long: example("mortise lock ls invoice/ -o json") + "Lists the locks that are held, waited for or delayed, in order of name; with a\nprefix, those whose names begin with it.\n" +
			partialListHelp + exits(69),
		Aliases: []string{"list"},
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 {
				return usagef("mortise lock ls PREFIX", "mortise lock ls takes at most one prefix; it got %d", len(args))
			}
			return nil
		},
	}
	a.complete(a.reading(c), a.lockNames)
	c.Flags().IntVar(&limit, "limit", 1000, "show at most this many")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		prefix := strings.Join(args, "")
		if limit < 1 {
			return usagef("mortise lock ls --limit 1000", "--limit must be 1 or more; %d is not", limit)
		}
		rows := []lockRow{}
		var unreachable []uint32
		page, more := "", true
		for more && len(rows) < limit {
			r, err := call(cmd.Context(), a, "lock ls", func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.ListResponse, error) {
				return locks(cc).List(ctx, &lockv1.ListRequest{Prefix: prefix, PageToken: page, PageSize: new(uint32(min(limit-len(rows), 1000)))})
			})
			if err != nil {
				return err
			}
			for _, d := range r.Locks {
				rows = append(rows, rowOf(d))
			}
			unreachable = append(unreachable, r.UnreachableShards...)
			page, more = r.NextPageToken, r.NextPageToken != ""
		}
		var table [][]string
		for _, r := range rows {
			table = append(table, r.cells()...)
		}
		if more {
			a.sayf("more locks follow; raise --limit above %d, or give a longer prefix", limit)
		}
		unreachable = a.warnUnreachable(unreachable)
		return a.print(map[string]any{"locks": rows, "truncated": more, "unreachable_shards": unreachable},
			lockHeader, table)
	}
	return c
}

func (a *app) describe(ctx context.Context, name string) (lockRow, error) {
	d, err := call(ctx, a, "lock show "+name, func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.DescribeResponse, error) {
		return locks(cc).Describe(ctx, &lockv1.DescribeRequest{Name: name})
	})
	if err != nil {
		return lockRow{}, err
	}
	r := rowOf(d)
	r.Name = name
	return r, nil
}

func newLockShow(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "show NAME",
		Short: "Show who holds a lock and who waits",
		Long:  example("mortise lock show invoice/7") + "Shows who holds the lock and who waits for it, as of now (a linearizable read),\neach with its session, which mortise session revoke takes. A lock that is free is\nshown as such, with exit code 66.\n" + exits(66, 69),
		Args:  exactArgs(1, "one name"),
	}
	a.complete(a.reading(c), a.lockNames)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		r, err := a.describe(cmd.Context(), args[0])
		if err != nil {
			return err
		}
		if a.output == "json" {
			err = a.printJSON(r, "  ")
		} else if err = a.print(nil, lockHeader+" SESSION", r.cellsWithSession()); err == nil && len(r.Queue) > 0 {
			var rows [][]string
			for i, w := range r.Queue {
				rows = append(rows, []string{fmt.Sprint(i), w.Client, w.Mode, permits(w.Permits, r.Limit), ms(w.WaitingMS), orDash(w.Session)})
			}
			fmt.Fprintln(a.Out)
			err = a.print(nil, "PLACE WAITER MODE PERMITS WAITING SESSION", rows)
		}
		if err == nil && len(r.Holders) == 0 && r.Waiters == 0 && r.DelayedMS == 0 {
			return &Error{Kind: NotFound, Err: fmt.Errorf("lock %s is free", r.Name)}
		}
		return err
	}
	return c
}

func newLockWatch(a *app) *cobra.Command {
	var every time.Duration
	c := &cobra.Command{
		Use:   "watch NAME",
		Short: "Show a lock whenever it changes",
		Long:  example("mortise lock watch invoice/7 -o json") + "Looks at the lock again and again and shows it when its holders or queue changed.\nOne JSON line per change with -o json, with its time in at. Ends with INT, TERM or\nHUP.\n" + exits(69),
		Args:  exactArgs(1, "one name"),
	}
	a.complete(a.reading(c), a.lockNames)
	c.Flags().DurationVar(&every, "interval", 500*time.Millisecond, "how often to look, 100ms or more")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if every < 100*time.Millisecond {
			return usagef("mortise lock watch --interval 500ms NAME", "--interval must be 100ms or more; %v is not", every)
		}
		last := ""
		for {
			r, err := a.describe(cmd.Context(), args[0])
			if e, ok := errors.AsType[*Error](err); ok && e.Kind == Interrupted {
				return nil
			}
			if err != nil {
				return err
			}
			if now := r.identity(); now != last {
				last = now
				if a.output == "json" {
					err = a.printJSON(struct {
						At string `json:"at"`
						lockRow
					}{time.Now().UTC().Format(time.RFC3339Nano), r}, "")
				} else {
					fmt.Fprintln(a.Out, time.Now().Format(time.TimeOnly))
					err = a.print(nil, lockHeader, r.cells())
				}
				if err != nil {
					return err
				}
			}
			if a.rest(cmd.Context(), every) != nil {
				return nil
			}
		}
	}
	return c
}

// identity is what must differ for a change: not the times that run.
func (r lockRow) identity() string {
	for i := range r.Holders {
		r.Holders[i].HeldForMS = 0
	}
	kept := append([]waiterRow(nil), r.Queue...)
	for i := range kept {
		kept[i].WaitingMS = 0
	}
	r.Queue, r.DelayedMS = kept, min(r.DelayedMS, 1)
	b, _ := json.Marshal(r) // plain fields only
	return string(b)
}

func newLockRelease(a *app) *cobra.Command {
	var force, yes bool
	var reason string
	var token uint64
	c := &cobra.Command{
		Use:   "release --force --reason TEXT NAME",
		Short: "End a hold against its holder's will",
		Long: example("mortise lock release --force --reason 'worker 17 is gone' invoice/7") + `Ends the holds that it shows (at most 1,000), or the one with --token; whoever
gets the lock next keeps it. The holder is told, but it may still be running, and
until it hears of it, it goes on: only a store that checks fencing tokens rejects
its writes. The gateway that is asked logs the release, with its reason, as a
warning with audit=true. It shows what it is about to end and asks, unless --yes.
` + exits(66, 69),
		Args: exactArgs(1, "one name"),
	}
	a.complete(a.asking(c), a.lockNames)
	f := c.Flags()
	f.BoolVar(&force, "force", false, "required: a lock is otherwise released by its holder alone")
	f.StringVar(&reason, "reason", "", "required: why; a gateway logs it for audit, with audit=true")
	f.Uint64Var(&token, "token", 0, "end only the hold with this token")
	f.BoolVar(&yes, "yes", false, "do not ask; needed without a terminal")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		name := args[0]
		again := "mortise lock release --force --reason TEXT " + name
		switch {
		case !force:
			return usagef(again, "a lock is released by its holder; ending it from outside takes --force")
		case reason == "":
			return usagef(again, "--reason is required, also with --yes: a gateway logs it for audit")
		}
		r, err := a.describe(cmd.Context(), name)
		if err != nil {
			return err
		}
		if len(r.Holders) == 0 {
			return &Error{Kind: NotFound, Err: fmt.Errorf("nobody holds %s", name), Next: "mortise lock show " + name}
		}
		plan := "this ends the hold of " + name + " by"
		var tokens []string
		there := token == 0
		for _, h := range r.Holders {
			tokens = append(tokens, fmt.Sprint(h.Token))
			there = there || token == h.Token
			if token == 0 || token == h.Token {
				plan += fmt.Sprintf(" %s (token %d, held for %s)", h.Client, h.Token, ms(h.HeldForMS))
			}
		}
		if !there {
			return &Error{Kind: NotFound, Err: fmt.Errorf("no hold of %s has token %d; it is held with %s", name, token, strings.Join(tokens, ", ")), Next: "mortise lock show " + name}
		}
		if err := a.confirm(cmd, yes, plan+"; the holder may still be running"); err != nil {
			return err
		}
		// Each by its token: asked again after a lost answer, that can't end the hold
		// of whoever came next.
		ends := []uint64{token}
		if token == 0 {
			ends = ends[:0]
			for _, h := range r.Holders {
				ends = append(ends, h.Token)
			}
		}
		ended := 0
		for _, t := range ends {
			req := &lockv1.ForceReleaseRequest{Name: name, Token: &t, Reason: signed(reason)}
			res, err := call(cmd.Context(), a, "lock release "+name, func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.ForceReleaseResponse, error) {
				res, err := locks(cc).ForceRelease(ctx, req)
				if token == 0 && tokenNotCurrent(err) {
					return nil, nil // it ended by itself
				}
				return res, err
			})
			if err != nil {
				if ended > 0 {
					a.sayf("%s of %s ended; then it failed", plural(ended, "hold"), name)
				}
				return err
			}
			ended += int(res.GetHoldsReleased())
		}
		a.sayf("%s of %s ended", plural(ended, "hold"), name)
		return nil
	}
	return c
}

// signed adds who asked, as far as this machine knows.
func signed(reason string) string {
	if u, err := user.Current(); err == nil {
		return reason + " (by " + u.Username + ")"
	}
	return reason
}
