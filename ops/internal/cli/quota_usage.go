package cli

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement/quota"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// usageRow is the JSON output for the usage of a client or prefix.
type usageRow struct {
	Scope string `json:"scope"`
	Name  string `json:"name"`
	// OpsPerS includes RejectedPerS. Both are lower bounds over the last 5 to 10 s.
	OpsPerS      float64 `json:"ops_per_s"`
	RejectedPerS float64 `json:"rejected_per_s"`
	// A count is null unless a quota limits it.
	Sessions *uint64   `json:"sessions"`
	Holds    *uint64   `json:"holds"`
	Waiters  *uint64   `json:"waiters"`
	Limits   limitsRow `json:"limits"`
}

// cells returns the columns of usageColumns.
func (r usageRow) cells() []string {
	count := func(n *uint64, limit *uint32) string {
		if n == nil {
			return "-"
		}
		return fmt.Sprintf("%d/%s", *n, formatLimit(limit))
	}
	name := r.Name
	if name == "" {
		name = "(none)"
	}
	return []string{
		name, formatRate(r.OpsPerS), formatRate(r.RejectedPerS), formatLimit(r.Limits.Rate),
		count(r.Sessions, r.Limits.Sessions), count(r.Holds, r.Limits.Holds), count(r.Waiters, r.Limits.Waiters),
	}
}

const (
	usageColumns = "OPS/S REJECTED/S LIMIT/S SESSIONS HOLDS WAITERS"
	usageHelp    = `
  OPS/S       acquires, reads, new sessions and failed releases over the last 5 to
              10 s, at all gateways; a lower bound
  REJECTED/S  the part of OPS/S that a client or prefix quota rejected
  LIMIT/S     the rate that the quota allows
  SESSIONS, HOLDS, WAITERS
              the current count and its limit, if a quota sets one
`
)

func (a *app) usage(cmd *cobra.Command, op string, q *placementv1.GetUsageRequest) ([]usageRow, error) {
	if err := checkHotLimit(cmd, q.Limit); err != nil {
		return nil, err
	}
	r, err := callPlacement(cmd.Context(), a, op, q, placementv1.PlacementServiceClient.GetUsage)
	rows := []usageRow{}
	for _, u := range r.GetUsage() {
		rows = append(rows, usageRow{
			quota.ScopeName(q.Scope), u.Subject, u.Rate, u.RejectedRate, u.Sessions, u.Holds, u.Waiters,
			limitsRowOf(u.Quota),
		})
	}
	return rows, err
}

// usageList is the JSON output of quota usage.
type usageList struct {
	Usage []usageRow `json:"usage"`
}

func newQuotaUsage(a *app) *cobra.Command {
	var limit uint32
	c := &cobra.Command{
		Use:   "usage [client|prefix [NAME]]",
		Short: "Compare the usage of clients and prefixes with their quotas",
		Long: example("mortise quota usage client payouts-worker-17") +
			`Lists the clients and prefixes that have a quota, busiest first. An idle client
that only a wildcard matches is listed if it is at a limit or NAME selects it.
'mortise hot names' shows the rejections of each lock.
` + usageHelp + exitCodesHelp(69),
	}
	a.outputFlags(c)
	hotLimit(c, &limit)
	c.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) > 2 {
			return usagef("mortise quota usage --help", "%s takes at most a scope and a name", cmd.CommandPath())
		}
		return nil
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		scopes, subject := []quota.Scope{quota.Client, quota.Prefix}, ""
		if len(args) > 0 {
			scope, err := parseScope(cmd, args[0], scopes...)
			if err != nil {
				return err
			}
			if scopes = []quota.Scope{scope}; len(args) > 1 {
				subject = args[1]
			}
		}
		list := usageList{Usage: []usageRow{}}
		var table [][]string
		for _, scope := range scopes {
			rows, err := a.usage(cmd, "quota usage",
				&placementv1.GetUsageRequest{Scope: scope, Limit: limit, WithQuota: subject == "", Subject: subject})
			if err != nil {
				return err
			}
			for _, r := range rows {
				list.Usage, table = append(list.Usage, r), append(table, append([]string{r.Scope}, r.cells()...))
			}
		}
		return a.print(list, "SCOPE NAME "+usageColumns, table)
	}
	return a.watchable(c)
}

func newHotClients(a *app) *cobra.Command {
	return a.hotUsage(quota.Client, "CLIENT", &cobra.Command{
		Use:   "clients",
		Short: "List the clients that send the most operations",
		Long: example("mortise hot clients --watch") +
			`Lists clients by operations per second, busiest first. A client is an identity, or
without authentication a client name. Anonymous calls without a session count
under the caller's address.
` + usageHelp + exitCodesHelp(69),
	})
}

func newHotPrefixes(a *app) *cobra.Command {
	return a.hotUsage(quota.Prefix, "PREFIX", &cobra.Command{
		Use:   "prefixes",
		Short: "List the name prefixes that receive the most operations",
		Long: example("mortise hot prefixes --limit 50") +
			`Lists prefixes by operations per second, busiest first. A lock counts under its
name up to the first slash, or under (none), and under each prefix with a quota.
` + usageHelp + exitCodesHelp(69),
	})
}

// hotUsage completes a command that lists the busiest subjects of a scope. The JSON key is the command's name.
func (a *app) hotUsage(scope quota.Scope, column string, c *cobra.Command) *cobra.Command {
	var limit uint32
	a.outputFlags(c)
	hotLimit(c, &limit)
	c.Args = exactArgs(0, "no arguments")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		rows, err := a.usage(cmd, "hot "+cmd.Name(), &placementv1.GetUsageRequest{Scope: scope, Limit: limit})
		if err != nil {
			return err
		}
		var table [][]string
		for _, r := range rows {
			table = append(table, r.cells())
		}
		return a.print(map[string][]usageRow{cmd.Name(): rows}, column+" "+usageColumns, table)
	}
	return a.watchable(c)
}
