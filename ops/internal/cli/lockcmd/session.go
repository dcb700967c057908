package lockcmd

import (
	"context"
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/gateway/sessiontoken"
	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/textfile"
	"github.com/mortise-lock/mortise/shard"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func newSession(a app) *cobra.Command {
	return cli.Group("session", "List, inspect and revoke sessions", "admin", `
		mortise session ls
		mortise session show ID
		mortise session revoke --reason 'host is gone' ID`,
		newSessionLs(a), newSessionShow(a), newSessionRevoke(a))
}

// maxSessions is the server's limit on one ListSessions response.
const maxSessions = 10_000

func newSessionLs(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List live sessions",
		Long: cli.Example("mortise session ls --client payouts-") +
			`Lists live sessions that have requested at least one lock. HOLDS and WAITS are
totals over all shards. SHARDS is the number of shards on which the session is
registered. To find a session's address, search the gateways' logs for its ID.
` +
			partialListHelp + cli.ExitCodes(69),
	}
	q := new(lockv1.ListSessionsRequest)
	c.Flags().StringVar(&q.ClientPrefix, "client", "", "show only clients whose name has this prefix")
	q.MaxSessions = cli.Bounded(c, new(uint32(1000)), "limit", 1, maxSessions,
		"maximum number of sessions to show, up to 10000")
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		r, err := a.Locks.ListSessions(ctx, q)
		if err != nil {
			return err
		}
		if len(r.Sessions) == 0 {
			a.explainStar(q.ClientPrefix)
		}
		t := cli.NewTable("ID CLIENT TTL HOLDS WAITS SHARDS")
		for _, s := range r.Sessions {
			t.Add(s.Id, s.Client, cli.Millis(s.TtlMs), s.Holds, s.Waits, s.Shards)
		}
		remedy := fmt.Sprint(*q.MaxSessions, " sessions; raise --limit or use --client")
		a.checkListing(r.Truncated, r.UnreachableShards, remedy)
		return a.Print(r, t)
	})
}

func newSessionRevoke(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "revoke --reason TEXT ID",
		Short: "Revoke a session and release its locks",
		Long: cli.Example("mortise session revoke --reason 'host is gone' 7f2c910000000000000000000000beef") +
			`Ends the session on every shard and releases its locks, as if it had expired. The
client is notified but may still be running. ID is a session ID from 'mortise
session ls' or 'mortise lock show', or a session token (s_...) from the HTTP API.

If a gateway cannot reach every shard, the command tries the other endpoints. If
none can, it exits with 69, and the gateways keep trying for 15 minutes. Repeat
it to confirm the outcome: 0 or 66 means that no shard has the session any more.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one session ID"),
	}
	a.Complete(c, a.sessionIDs)
	flags := cli.ChangeFlags{Reason: cli.InAuditLog, NoResult: true}
	a.Change(c, flags, func(ctx context.Context, args []string) error {
		id, err := parseSessionID(args[0])
		if err != nil {
			return err
		}
		err = a.Confirm("this will revoke session %s and release all its locks; the client may still be running", id)
		if err != nil {
			return err
		}
		return a.revoke(ctx, &lockv1.RevokeSessionRequest{Id: id})
	})
	return cli.Require(c, "reason")
}

// revoke revokes a session. A gateway that does not reach every shard counts as unavailable, so the next one is tried.
func (a app) revoke(ctx context.Context, req *lockv1.RevokeSessionRequest) error {
	var released uint64
	var unreachable []uint32
	err := a.Send(ctx, req, func(ctx context.Context, cc *grpc.ClientConn) error {
		r, err := lockv1.NewLockServiceClient(cc).RevokeSession(ctx, req)
		released += r.GetHoldsReleased()
		if len(r.GetUnreachableShards()) > 0 {
			unreachable = r.UnreachableShards
			return status.Error(codes.Unavailable, "some shards did not respond")
		}
		return err
	})
	switch {
	case a.Unconfirmed() && (err == nil || cli.Is(err, cli.NotFound)):
		a.Logf("the session has ended, and holds no locks")
		return nil
	case err == nil:
		a.Logf("session revoked; %s released", cli.Plural(released, "hold"))
		return nil
	case unreachable != nil && !cli.Is(err, cli.Interrupted):
		return cli.Errorf(cli.Unreachable, "repeat this command when those shards are available",
			"session partially revoked: %s released, but shards %v did not respond and may have more; the gateway "+
				"keeps trying", cli.Plural(released, "hold"), unreachable)
	}
	return err
}

// parseSessionID parses a hexadecimal session ID or a session token. Tokens are secrets and are never echoed in
// errors.
func parseSessionID(text string) (string, error) {
	text = textfile.Trim(text)
	if strings.HasPrefix(text, "s_") {
		id, err := sessiontoken.Public(text)
		if err != nil {
			return "", cli.Usagef("mortise session ls", "invalid session token: %v", err)
		}
		return hex.EncodeToString(id[:]), nil
	}
	if b, err := hex.DecodeString(text); err != nil || len(b) != len(shard.SessionID{}) {
		return "", cli.Usagef("mortise session ls",
			"the session must be 32 hexadecimal digits or a session token (s_...), got %q", text)
	}
	return strings.ToLower(text), nil
}

func newSessionShow(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "show ID",
		Short: "Show what a session holds and waits for",
		Long: cli.Example("mortise session show 7f2c910000000000000000000000beef") +
			`Shows the holds and waits of a session in up to 1,000 strict locks, waits first. ID is
a session ID from 'mortise session ls' or 'mortise lock show', or a session token.
Exits with 66 if the session has none in the locks that you may read.
` + partialListHelp + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one session ID"),
	}
	a.Complete(c, a.sessionIDs)
	q := &lockv1.ListRequest{PageSize: new(uint32(maxPage))}
	c.Flags().StringVar(&q.Prefix, "prefix", "", "show only locks whose name has this prefix")
	return a.Query(c, func(ctx context.Context, args []string) (err error) {
		q.Session, err = parseSessionID(args[0])
		if err != nil {
			return err
		}
		r, err := a.Locks.List(ctx, q)
		if err != nil {
			return err
		}
		type row struct {
			diagnosis.Acquire
			State string // holds or waits
		}
		var rows []row
		var client string
		d := a.checkListing(r.NextPageToken != "", r.UnreachableShards, fmt.Sprint(maxPage, " locks; use --prefix"))
		if names := diagnosis.TruncatedLocks(q.Session, r.Locks); len(names) > 0 {
			d["truncated"] = true
			a.Logf("output truncated at %d holds and %[1]d waits of a lock; the session may have more in %s",
				shard.MaxHoldersShown, strings.Join(names, ", "))
		}
		t := cli.NewTable("LOCK STATE FOR MODE TOKEN HELD-BY WAITERS")
		for _, x := range diagnosis.Acquires(q.Session, r.Locks) {
			state := "waits"
			if x.Token != 0 {
				state = "holds"
			}
			client, rows = x.Client, append(rows, row{x, state})
			var mode any = x.Mode
			if x.First {
				mode = "pool (first)"
			} else if x.Pool {
				mode = "pool"
			}
			t.Add(x.Name, state, cli.Millis(x.ForMS), mode, cli.If(x.Token != 0, x.Token), x.HeldBy, x.Waiters)
		}
		if len(rows) == 0 && len(r.UnreachableShards) == 0 {
			a.explainStar(q.Prefix)
			return cli.Errorf(cli.NotFound, "mortise session ls", "session %s has no holds or waits", q.Session)
		}
		d["id"], d["client"], d["locks"] = q.Session, client, rows
		return a.Print(d, fmt.Sprintf("session %s of client %s", q.Session, cli.OrDash(client)), t)
	})
}

func (a app) sessionIDs(ctx context.Context, _ string) (ids []string, err error) {
	r, err := a.Locks.ListSessions(ctx, &lockv1.ListSessionsRequest{MaxSessions: new(uint32(cli.MaxCompletions))})
	for _, s := range r.GetSessions() {
		ids = append(ids, s.Id+"\t"+s.Client) // shells show the text after the tab as a description
	}
	return ids, err
}
