package cli

import (
	"context"
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/gateway/sessionid"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
)

func newSession(a *app) *cobra.Command {
	return group("session", "Look at sessions and end them", "look", `
		mortise session ls
		mortise session revoke --reason 'host is gone' ID`,
		newSessionLs(a), newSessionRevoke(a))
}

// maxSessions is the most that the service lists at once.
const maxSessions = 10_000

type sessionRow struct {
	ID     string `json:"id"`
	Client string `json:"client"`
	TTLMS  uint64 `json:"ttl_ms"`
	Holds  uint64 `json:"holds"`
	Waits  uint64 `json:"waits"`
	Shards uint32 `json:"shards"`
}

func newSessionLs(a *app) *cobra.Command {
	var client string
	var limit uint32
	c := &cobra.Command{
		Use:   "ls",
		Short: "List live sessions",
		Long: example("mortise session ls --client payouts-") + "Lists live sessions that have asked for a lock at least once. HOLDS and WAITS are\nwhat they hold and wait for in all shards, SHARDS how many shards know them.\n" +
			partialListHelp + exits(69),
		Aliases: []string{"list"},
		Args:    exactArgs(0, "no argument"),
	}
	a.reading(c)
	c.Flags().StringVar(&client, "client", "", "only clients whose name begins with this")
	c.Flags().Uint32Var(&limit, "limit", 1000, "show at most this many, up to 10000")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if limit < 1 || limit > maxSessions {
			return usagef("mortise session ls --limit 1000", "--limit must be 1 to %d; %d is not", maxSessions, limit)
		}
		r, err := call(cmd.Context(), a, "session ls", func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.ListSessionsResponse, error) {
			return locks(cc).ListSessions(ctx, &lockv1.ListSessionsRequest{ClientPrefix: client, MaxSessions: &limit})
		})
		if err != nil {
			return err
		}
		rows := []sessionRow{}
		var table [][]string
		for _, s := range r.Sessions {
			rows = append(rows, sessionRow{s.Id, s.Client, s.TtlMs, s.Holds, s.Waits, s.Shards})
			table = append(table, []string{s.Id, s.Client, ms(s.TtlMs), fmt.Sprint(s.Holds), fmt.Sprint(s.Waits), fmt.Sprint(s.Shards)})
		}
		if r.Truncated {
			a.sayf("more sessions exist; raise --limit above %d, or use --client", limit)
		}
		unreachable := a.warnUnreachable(r.UnreachableShards)
		return a.print(map[string]any{"sessions": rows, "truncated": r.Truncated, "unreachable_shards": unreachable},
			"ID CLIENT TTL HOLDS WAITS SHARDS", table)
	}
	return c
}

func newSessionRevoke(a *app) *cobra.Command {
	var reason string
	var yes bool
	c := &cobra.Command{
		Use:   "revoke --reason TEXT ID",
		Short: "End a session from outside",
		Long:  example("mortise session revoke --reason 'host is gone' 7f2c910000000000000000000000beef") + "Ends the session in every shard, like an expiry: all its locks pass on. The\nclient is told, but may still be running. Session ids are those of mortise session\nls and mortise lock show; the s_... string of the HTTP API does as well.\n" + exits(66, 69),
		Args:  exactArgs(1, "one session id, as session ls shows it"),
	}
	a.complete(a.asking(c), a.sessionIDs)
	c.Flags().StringVar(&reason, "reason", "", "required: why; a gateway logs it for audit, with audit=true")
	c.Flags().BoolVar(&yes, "yes", false, "do not ask; needed without a terminal")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if reason == "" {
			return usagef("mortise session revoke --reason TEXT "+args[0], "--reason is required, also with --yes: a gateway logs it for audit")
		}
		id, err := sessionID(args[0])
		if err != nil {
			return err
		}
		if err := a.confirm(cmd, yes, "this ends session "+id+" and frees all its locks; the client may still be running"); err != nil {
			return err
		}
		r, err := call(cmd.Context(), a, "session revoke", func(ctx context.Context, cc *grpc.ClientConn) (*lockv1.RevokeSessionResponse, error) {
			return locks(cc).RevokeSession(ctx, &lockv1.RevokeSessionRequest{Id: id, Reason: signed(reason)})
		})
		if err != nil {
			return err
		}
		if len(r.UnreachableShards) > 0 {
			return &Error{Kind: Unreachable, Next: "the same command again once those shards are available",
				Err: fmt.Errorf("session revoked in part: %s freed, but shards %v did not respond and may have more",
					plural(int(r.HoldsReleased), "hold"), r.UnreachableShards)}
		}
		a.sayf("session ended; %s freed", plural(int(r.HoldsReleased), "hold"))
		return nil
	}
	return c
}

// sessionID reads a session as lists show it, or as the HTTP API gave it to a
// client. The latter is a secret and is not repeated.
func sessionID(text string) (string, error) {
	if strings.HasPrefix(text, "s_") {
		id, err := sessionid.Public(text)
		if err != nil {
			return "", usagef("mortise session ls", "the session string is %v", err)
		}
		return hex.EncodeToString(id[:]), nil
	}
	if b, err := hex.DecodeString(text); err != nil || len(b) != len(shard.SessionID{}) {
		return "", usagef("mortise session ls", "a session is 32 hexadecimal digits, or the s_... string of the HTTP API; %q is neither", text)
	}
	return strings.ToLower(text), nil
}
