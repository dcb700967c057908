package admincmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/teamfile"
	"github.com/mortise-lock/mortise/placement"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
)

func newQuota(a app) *cobra.Command {
	c := cli.Group("quota", "Limit clients, locks and prefixes", "admin", `
		mortise quota set client '*' --rate 200 --sessions 100
		mortise quota set prefix reports/ --holds 50000
		mortise quota usage`,
		newQuotaLs(a), newQuotaSet(a), newQuotaRm(a), newQuotaUsage(a))
	c.Long += `
A quota has one of three scopes:

  client  each matching identity, or without authentication each client name
  name    each matching lock
  prefix  all locks under the prefix together

Client and name patterns may end in *. Each limit comes from the most specific
pattern that sets it. Limits are cluster-wide, however many gateways are in use.
`
	return c
}

func formatLimit(limit *uint32) string {
	switch {
	case limit == nil:
		return "-"
	case *limit == 0:
		return "unlimited"
	}
	return fmt.Sprint(*limit)
}

func formatDurationLimit(ms *uint32) string {
	if ms == nil || *ms == 0 {
		return formatLimit(ms)
	}
	return cli.Millis(uint64(*ms))
}

func (a app) printQuotas(s *placementv1.Settings) error {
	quotas := quota.WithDefault(s.GetQuotas())
	t := cli.NewTable("SCOPE PATTERN OPS/S BURST SESSIONS HOLDS WAITERS MAX-TTL MAX-MIN-HOLD")
	for _, q := range quotas {
		burst := formatLimit(q.Burst)
		if q.GetBurst() == 0 {
			burst = formatLimit(q.Rate)
		}
		t.Add(q.Scope, q.Pattern, formatLimit(q.Rate), burst, formatLimit(q.Sessions), formatLimit(q.Holds),
			formatLimit(q.Waiters), formatDurationLimit(q.MaxTtlMs), formatDurationLimit(q.MaxMinHoldMs))
	}
	return a.Print(cli.Object{"quotas": quotas}, t)
}

func newQuotaLs(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List the quotas",
		Long: cli.Example("mortise quota ls") +
			`Lists the quotas, including the default rate of each lock. A dash marks a limit
that the quota does not set.
` + cli.ExitCodes(69),
	}
	return a.settingsListing(c, a.printQuotas)
}

func newQuotaSet(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "set client|name|prefix PATTERN",
		Short: "Create or change a quota",
		Long: cli.Example("mortise quota set client 'reports-*' --rate 50 --burst 200 --max-ttl 1m") +
			`Sets the given limits, keeps the quota's other limits, and prints all quotas. The
value 0 lifts a limit, also one that a less specific pattern sets. The change takes
effect within about a second. It ends no session, hold or wait.
` + cli.ExitCodes(69),
		Args: cli.ExactArgs(2, "a scope and a pattern"),
	}
	f, values := c.Flags(), new(placementv1.Quota)
	var given []string
	// The flags set a field only if they are given, because 0 differs from unset.
	count := func(field **uint32, name, usage string) {
		value := f.Uint32(name, 0, usage)
		cli.IfGiven(c, name, func() error {
			*field, given = value, append(given, name+" "+formatLimit(value))
			return nil
		})
	}
	duration := func(field **uint32, name, usage string) {
		d := f.Duration(name, 0, usage)
		cli.IfGiven(c, name, func() error {
			ms, err := teamfile.LimitMillis(*d)
			if err != nil {
				return cli.Usagef("mortise quota set --help", "--%s %v", name, err)
			}
			*field, given = &ms, append(given, name+" "+d.String())
			return nil
		})
	}
	count(&values.Rate, "rate", "acquires and new sessions per second; limits reads separately")
	count(&values.Burst, "burst", "operations admitted at once after an idle period (default: the rate)")
	count(&values.Sessions, "sessions", "open sessions; only for a client")
	count(&values.Holds, "holds", "locks that are held or awaited")
	count(&values.Waiters, "waiters", "blocking acquires that are not granted yet")
	duration(&values.MaxTtlMs, "max-ttl", "the longest TTL of a session or fast lock")
	duration(&values.MaxMinHoldMs, "max-min-hold", "the longest minimum hold of an acquire")
	return a.Change(c, settingsFlags, func(ctx context.Context, args []string) error {
		if len(given) == 0 {
			return cli.Usagef("mortise quota set --help", "quota set needs at least one limit, such as --rate")
		}
		return a.changeQuota(ctx, c, args, "set "+strings.Join(given, ", ")+" in", values)
	})
}

func newQuotaRm(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "rm client|name|prefix PATTERN",
		Short: "Remove a quota",
		Long: cli.Example("mortise quota rm client 'reports-*'") +
			`Removes a quota and prints the remaining ones. Less specific patterns then apply.
Removing the name quota '*' restores the default.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(2, "a scope and a pattern"),
	}
	return a.Change(c, settingsFlags, func(ctx context.Context, args []string) error {
		return a.changeQuota(ctx, c, args, "remove", nil)
	})
}

func describeQuota(q *placementv1.Quota) string {
	return quota.ScopeName(q.Scope) + " quota " + cli.Quote(q.Pattern)
}

// parseScope returns the allowed scope with the given name.
func parseScope(cmd *cobra.Command, name string, allowed ...quota.Scope) (quota.Scope, error) {
	var names []string
	for _, s := range allowed {
		names = append(names, quota.ScopeName(s))
		if strings.EqualFold(strings.TrimSpace(name), quota.ScopeName(s)) {
			return s, nil
		}
	}
	return 0, cli.Usagef(cmd.CommandPath()+" --help", "scope must be one of %s, got %q",
		strings.Join(names, ", "), name)
}

// changeQuota applies editQuota to the quota that args name. verb describes the change.
func (a app) changeQuota(
	ctx context.Context, c *cobra.Command, args []string, verb string, limits *placementv1.Quota,
) error {
	scope, err := parseScope(c, args[0], quota.Client, quota.Name, quota.Prefix)
	if err != nil {
		return err
	}
	key := &placementv1.Quota{Scope: scope, Pattern: args[1]}
	if scope == quota.Name && limits != nil {
		a.warn("", teamfile.PatternWarnings(key.Pattern))
	}
	return a.changeSettings(ctx, verb+" the "+describeQuota(key), "mortise help quota", a.printQuotas,
		func(m *placementv1.Map) ([]*placementv1.Setting, error) {
			s, err := editQuota(m.Settings.GetQuotas().GetQuotas(), key, limits)
			return []*placementv1.Setting{s}, err
		})
}

// editQuota returns the quota with key's scope and pattern after it has got the limits that are set in limits, or its
// removal if that is nil.
func editQuota(quotas []*placementv1.Quota, key, limits *placementv1.Quota) (*placementv1.Setting, error) {
	next := proto.CloneOf(key)
	i := slices.IndexFunc(quotas, func(q *placementv1.Quota) bool { return quota.Compare(q, key) == 0 })
	switch {
	case limits == nil && i < 0:
		return nil, cli.Errorf(cli.NotFound, "mortise quota ls", "no %s is set", describeQuota(key))
	case limits == nil:
		return placement.Absent(placement.KeyOf(placement.SettingOf(key).Key)), nil
	case i >= 0:
		next = proto.CloneOf(quotas[i])
	}
	proto.Merge(next, limits)
	if next.GetRate() == 0 && limits.Burst == nil {
		next.Burst = nil
	}
	if err := teamfile.CheckQuota(next); err != nil && i < 0 {
		return nil, cli.Usagef("mortise help quota", "%v", err)
	}
	return placement.SettingOf(next), nil
}
