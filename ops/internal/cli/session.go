package cli

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/gateway/sessiontoken"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func newSession(a *app) *cobra.Command {
	return group("session", "List and revoke sessions", "admin", `
		mortise session ls
		mortise session revoke --reason 'host is gone' ID`,
		newSessionLs(a), newSessionRevoke(a))
}

// maxSessions is the server's limit on one ListSessions response.
const maxSessions = 10_000

type sessionRow struct {
	ID     string `json:"id"`
	Client string `json:"client"`
	TTLMS  uint64 `json:"ttl_ms"`
	Holds  uint64 `json:"holds"`
	Waits  uint64 `json:"waits"`
	Shards uint32 `json:"shards"`
}

// sessionList is the JSON output of session ls.
type sessionList struct {
	Sessions          []sessionRow `json:"sessions"`
	Truncated         bool         `json:"truncated"`
	UnreachableShards []uint32     `json:"unreachable_shards"`
}

func newSessionLs(a *app) *cobra.Command {
	var client string
	var limit uint32
	c := &cobra.Command{
		Use:   "ls",
		Short: "List live sessions",
		Long: example("mortise session ls --client payouts-") +
			`Lists live sessions that have requested at least one lock. HOLDS and WAITS are
totals over all shards. SHARDS is the number of shards on which the session is
registered.
` +
			partialListHelp + exitCodesHelp(69),
		Aliases: []string{"list"},
		Args:    exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	c.Flags().StringVar(&client, "client", "", "show only clients whose name has this prefix")
	c.Flags().Uint32Var(&limit, "limit", 1000, "maximum number of sessions to show, up to 10000")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if limit < 1 || limit > maxSessions {
			return usagef("mortise session ls --limit 1000", "--limit must be 1 to %d, got %d", maxSessions, limit)
		}
		r, err := call(cmd.Context(), a, "session ls",
			func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.ListSessionsResponse, error) {
				return lockClient(cc).ListSessions(ctx, &lockv1.ListSessionsRequest{
					ClientPrefix: client, MaxSessions: &limit,
				})
			})
		if err != nil {
			return err
		}
		rows := []sessionRow{}
		var table [][]string
		for _, s := range r.Sessions {
			rows = append(rows, sessionRow{s.Id, s.Client, s.TtlMs, s.Holds, s.Waits, s.Shards})
			table = append(table, []string{
				s.Id, s.Client, formatMillis(s.TtlMs), fmt.Sprint(s.Holds), fmt.Sprint(s.Waits), fmt.Sprint(s.Shards),
			})
		}
		if r.Truncated {
			a.logf("output truncated at %d sessions; raise --limit or use --client", limit)
		}
		unreachable := a.warnUnreachable(r.UnreachableShards)
		return a.print(sessionList{Sessions: rows, Truncated: r.Truncated, UnreachableShards: unreachable},
			"ID CLIENT TTL HOLDS WAITS SHARDS", table)
	}
	return c
}

func newSessionRevoke(a *app) *cobra.Command {
	var reason string
	var yes bool
	c := &cobra.Command{
		Use:   "revoke --reason TEXT ID",
		Short: "Revoke a session and release its locks",
		Long: example("mortise session revoke --reason 'host is gone' 7f2c910000000000000000000000beef") +
			`Ends the session on every shard and releases its locks, as if it had expired. The
client is notified but may still be running. ID is a session ID from 'mortise
session ls' or 'mortise lock show', or a session token (s_...) from the HTTP API.

If a gateway cannot reach every shard, the command tries the other endpoints. If
none can, it exits with 69, and the gateways keep trying for 15 minutes. Repeat
it to confirm the outcome: 0 or 66 means that no shard has the session any more.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one session ID"),
	}
	a.complete(a.requestFlags(c), a.sessionIDs)
	c.Flags().StringVar(&reason, "reason", "", "reason, recorded in the gateway's audit log (required)")
	c.Flags().BoolVar(&yes, "yes", false, yesUsage)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if reason == "" {
			return usagef("mortise session revoke --reason TEXT "+args[0], "--reason is required for the audit log")
		}
		id, err := parseSessionID(args[0])
		if err != nil {
			return err
		}
		description := "this will revoke session " + id + " and release all its locks; the client may still be running"
		if err := a.confirm(cmd, yes, description); err != nil {
			return err
		}
		return a.revoke(cmd.Context(), &lockv1.RevokeSessionRequest{Id: id, Reason: withUser(reason)})
	}
	return c
}

// revoke revokes a session. A gateway that does not reach every shard counts as unavailable, so the next one is tried.
func (a *app) revoke(ctx context.Context, req *lockv1.RevokeSessionRequest) error {
	var released uint64
	var unreachable []uint32
	_, err := call(ctx, a, "session revoke", func(ctx context.Context, cc *grpc.ClientConn) (any, error) {
		r, err := lockClient(cc).RevokeSession(ctx, req)
		released += r.GetHoldsReleased()
		switch {
		case len(r.GetUnreachableShards()) > 0:
			unreachable = r.UnreachableShards
			return nil, status.Error(codes.Unavailable, "some shards did not respond")
		case unreachable != nil && status.Code(err) == codes.NotFound:
			return nil, nil // an earlier attempt has completed meanwhile
		}
		return nil, err
	})
	var e *Error
	if errors.As(err, &e) && e.Kind != Interrupted && unreachable != nil {
		return &Error{
			Kind: Unreachable,
			Next: "repeat this command when those shards are available",
			Err: fmt.Errorf("session partially revoked: %s released, but shards %v did not respond and may have "+
				"more; the gateway keeps trying", plural(int(released), "hold"), unreachable),
		}
	}
	if err == nil {
		a.logf("session revoked; %s released", plural(int(released), "hold"))
	}
	return err
}

// parseSessionID parses a hexadecimal session ID or a session token. Tokens are secrets and are never echoed in
// errors.
func parseSessionID(text string) (string, error) {
	if strings.HasPrefix(text, "s_") {
		id, err := sessiontoken.Public(text)
		if err != nil {
			return "", usagef("mortise session ls", "invalid session token: %v", err)
		}
		return hex.EncodeToString(id[:]), nil
	}
	if b, err := hex.DecodeString(text); err != nil || len(b) != len(shard.SessionID{}) {
		return "", usagef("mortise session ls",
			"the session must be 32 hexadecimal digits or a session token (s_...), got %q", text)
	}
	return strings.ToLower(text), nil
}
