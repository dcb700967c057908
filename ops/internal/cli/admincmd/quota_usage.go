package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
)

// usageRow is the usage of a client or prefix.
type usageRow struct {
	Scope quota.Scope
	*placementv1.Usage
}

// isUnknown reports whether a report lacks a count that a quota limits.
func isUnknown(n *uint64, limit *uint32) bool { return n == nil && limit != nil && *limit > 0 }

func lacksCounts(u *placementv1.Usage) bool {
	q := u.Quota
	return q != nil && (isUnknown(u.Holds, q.Holds) || isUnknown(u.Waiters, q.Waiters))
}

// cells returns the name and the columns of usageColumns.
func (r usageRow) cells() []any {
	count := func(n *uint64, limit *uint32) any {
		if isUnknown(n, limit) {
			return "?/" + formatLimit(limit)
		}
		return cli.If(n != nil, fmt.Sprintf("%d/%s", cli.IfSet(n), formatLimit(limit)))
	}
	q := cmp.Or(r.Quota, new(placementv1.Quota))
	return []any{
		cmp.Or(r.Subject, "(none)"), r.Rate, r.RejectedRate, formatLimit(q.Rate),
		count(r.Sessions, q.Sessions), count(r.Holds, q.Holds), count(r.Waiters, q.Waiters),
	}
}

const (
	usageColumns = "OPS/S REJECTED/S LIMIT/S SESSIONS HOLDS WAITERS"
	usageHelp    = `
  OPS/S       acquires, reads, new sessions and failed releases over the last 5 to
              10 s, at all running gateways; a lower bound
  REJECTED/S  the part of OPS/S that a client or prefix quota rejected
  LIMIT/S     the rate that the quota allows
  SESSIONS, HOLDS, WAITERS
              the current count and its limit, if a quota sets one; a session
              counts until it is closed or has been idle for its TTL; ? (null
              in JSON) is a count that is unknown because nodes do not respond
`
)

func newQuotaUsage(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "usage [client|prefix [NAME]]",
		Short: "Compare the usage of clients and prefixes with their quotas",
		Long: cli.Example("mortise quota usage client payouts-worker-17") +
			`Lists the clients and prefixes that have a quota: first those with rejections,
then the busiest. An idle client that only a wildcard matches is listed if it is
at a limit or NAME selects it.
'mortise hot names' shows the rejections of each lock.
` + usageHelp + cli.ExitCodes(69),
	}
	c.Args = cli.RangeArgs(0, 2, "at most a scope and a name")
	limit := hotLimit(c)
	return a.Listing(c, func(ctx context.Context, args []string) error {
		scopes, subject := []quota.Scope{quota.Client, quota.Prefix}, ""
		if len(args) > 0 {
			scope, err := parseScope(c, args[0], scopes...)
			if err != nil {
				return err
			}
			scopes, subject = []quota.Scope{scope}, strings.Join(args[1:], "")
		}
		var rows []usageRow
		var omitted uint32
		var unknown bool
		t := cli.NewTable("SCOPE NAME " + usageColumns)
		for _, scope := range scopes {
			r, err := a.Driver.GetUsage(ctx, &placementv1.GetUsageRequest{
				Scope: scope, Limit: *limit, WithQuota: subject == "", Subject: subject, RejectedFirst: true,
			})
			if err != nil {
				return err
			}
			omitted += r.Omitted
			unknown = unknown || slices.ContainsFunc(r.Usage, lacksCounts)
			for _, u := range r.Usage {
				rows = append(rows, usageRow{scope, u})
				t.Add(append([]any{scope}, usageRow{scope, u}.cells()...)...)
			}
		}
		return a.printUsage(cli.Object{"usage": rows}, t, omitted, unknown)
	})
}

// printUsage prints a usage report, and says what it omits. unknown is set if a row lacks a count.
func (a app) printUsage(v cli.Object, t *cli.Table, omitted uint32, unknown bool) error {
	notes := quota.UsageCaveat + " See 'mortise hot names'."
	if unknown {
		notes += "\nA count of ? is unknown, because nodes do not respond. See 'mortise cluster status'."
	}
	if omitted > 0 {
		v["omitted"] = omitted
		notes += fmt.Sprintf("\nNot shown: at least %d more; raise --limit.", omitted)
	}
	return a.Print(v, t, notes)
}

func newHotClients(a app) *cobra.Command {
	return a.hotUsage(quota.Client, "CLIENT", &cobra.Command{
		Use:   "clients",
		Short: "List the clients that send the most operations",
		Long: cli.Example("mortise hot clients --watch") +
			`Lists clients by operations per second, busiest first. A client is an identity, or
without authentication a client name. Anonymous calls without a session count
under the caller's address.
` + usageHelp + cli.ExitCodes(69),
	})
}

func newHotPrefixes(a app) *cobra.Command {
	return a.hotUsage(quota.Prefix, "PREFIX", &cobra.Command{
		Use:   "prefixes",
		Short: "List the name prefixes that receive the most operations",
		Long: cli.Example("mortise hot prefixes --limit 50") +
			`Lists prefixes by operations per second, busiest first. A lock counts under its
name up to the first slash, or under (none), and under each prefix with a quota.
` + usageHelp + cli.ExitCodes(69),
	})
}

// hotUsage completes a command that lists the busiest subjects of a scope. The JSON key is the command's name.
func (a app) hotUsage(scope quota.Scope, column string, c *cobra.Command) *cobra.Command {
	limit := hotLimit(c)
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		r, err := a.Driver.GetUsage(ctx, &placementv1.GetUsageRequest{Scope: scope, Limit: *limit})
		if err != nil {
			return err
		}
		t := cli.NewTable(column + " " + usageColumns)
		for _, u := range r.Usage {
			t.Add(usageRow{scope, u}.cells()...)
		}
		return a.printUsage(cli.Object{c.Name(): r.Usage}, t, r.Omitted, slices.ContainsFunc(r.Usage, lacksCounts))
	})
}
