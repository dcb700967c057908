package cli

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/placement/quota"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
)

func newQuota(a *app) *cobra.Command {
	c := group("quota", "Limit clients, locks and prefixes", "admin", `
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

// limitsRow is the JSON output for the limits of a quota. A limit is null if it is not set, and 0 if it is lifted.
type limitsRow struct {
	Rate     *uint32 `json:"rate"`
	Burst    *uint32 `json:"burst"`
	Sessions *uint32 `json:"sessions"`
	Holds    *uint32 `json:"holds"`
	Waiters  *uint32 `json:"waiters"`
	MaxTTLMS *uint32 `json:"max_ttl_ms"`
}

func limitsRowOf(q *placementv1.Quota) limitsRow {
	if q == nil {
		return limitsRow{}
	}
	return limitsRow{q.Rate, q.Burst, q.Sessions, q.Holds, q.Waiters, q.MaxTtlMs}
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

// quotaRow is the JSON output for a quota.
type quotaRow struct {
	Scope   string `json:"scope"`
	Pattern string `json:"pattern"`
	limitsRow
}

// quotaList is the JSON output of quota ls, set and rm.
type quotaList struct {
	Quotas []quotaRow `json:"quotas"`
}

func (a *app) printQuotas(s *placementv1.Settings) error {
	var list quotaList
	var table [][]string
	for _, q := range quota.WithDefault(s.GetQuotas()) {
		list.Quotas = append(list.Quotas, quotaRow{quota.ScopeName(q.Scope), q.Pattern, limitsRowOf(q)})
		burst, ttl := formatLimit(q.Burst), formatLimit(q.MaxTtlMs)
		if q.GetBurst() == 0 {
			burst = formatLimit(q.Rate)
		}
		if q.GetMaxTtlMs() > 0 {
			ttl = formatMillis(uint64(q.GetMaxTtlMs()))
		}
		table = append(table, []string{
			quota.ScopeName(q.Scope), q.Pattern, formatLimit(q.Rate), burst, formatLimit(q.Sessions),
			formatLimit(q.Holds), formatLimit(q.Waiters), ttl,
		})
	}
	return a.print(list, "SCOPE PATTERN OPS/S BURST SESSIONS HOLDS WAITERS MAX-TTL", table)
}

func newQuotaLs(a *app) *cobra.Command {
	return a.outputFlags(&cobra.Command{
		Use:   "ls",
		Short: "List the quotas",
		Long: example("mortise quota ls") +
			`Lists the quotas, including the default rate of each lock. A dash marks a limit
that the quota does not set.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			m, err := a.placementMap(cmd.Context(), "quota ls")
			if err != nil {
				return err
			}
			return a.printQuotas(m.Settings)
		},
	})
}

func newQuotaSet(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "set client|name|prefix PATTERN",
		Short: "Create or change a quota",
		Long: example("mortise quota set client 'reports-*' --rate 50 --burst 200 --max-ttl 1m") +
			`Sets the given limits, keeps the quota's other limits, and prints all quotas. The
value 0 lifts a limit, also one that a less specific pattern sets. The change takes
effect within about a second. It ends no session, hold or wait.
` + exitCodesHelp(69),
	}
	var values placementv1.Quota
	flags := []struct {
		name, usage string
		field       **uint32
	}{
		{"rate", "acquires, reads and new sessions per second", &values.Rate},
		{"burst", "operations admitted at once after an idle period (default: the rate)", &values.Burst},
		{"sessions", "open sessions; only for a client", &values.Sessions},
		{"holds", "locks that are held or awaited", &values.Holds},
		{"waiters", "blocking acquires that are not granted yet", &values.Waiters},
	}
	for _, f := range flags {
		*f.field = c.Flags().Uint32(f.name, 0, f.usage)
	}
	ttl := c.Flags().Duration("max-ttl", 0, "the longest TTL of a session or fast lock")
	return a.quotaChange(c, func(cmd *cobra.Command, key *placementv1.Quota) (string, quotaEdit, error) {
		var given []string
		for _, f := range flags {
			if cmd.Flags().Changed(f.name) {
				given = append(given, f.name+" "+formatLimit(*f.field))
			} else {
				*f.field = nil
			}
		}
		if cmd.Flags().Changed("max-ttl") {
			if *ttl < 0 || *ttl > 0 && *ttl < time.Second || ttl.Milliseconds() > math.MaxUint32 {
				return "", nil, usagef("mortise quota set --help", "--max-ttl must be 0, or 1s to 1000h, got %v", *ttl)
			}
			values.MaxTtlMs, given = new(uint32(ttl.Milliseconds())), append(given, "max-ttl "+ttl.String())
		}
		if len(given) == 0 {
			return "", nil, usagef("mortise quota set --help", "quota set needs at least one limit, such as --rate")
		}
		verb := "set " + strings.Join(given, ", ") + " in"
		return verb, func(current *placementv1.Quota) (*placementv1.Quota, error) {
			next := proto.CloneOf(key)
			proto.Merge(next, current)
			if proto.Merge(next, &values); next.GetRate() == 0 && values.Burst == nil {
				next.Burst = nil
			}
			return next, nil
		}, nil
	})
}

func newQuotaRm(a *app) *cobra.Command {
	return a.quotaChange(&cobra.Command{
		Use:   "rm client|name|prefix PATTERN",
		Short: "Remove a quota",
		Long: example("mortise quota rm client 'reports-*'") +
			`Removes a quota and prints the remaining ones. Less specific patterns then apply.
Removing the name quota '*' restores the default.
` + exitCodesHelp(66, 69),
	}, func(_ *cobra.Command, key *placementv1.Quota) (string, quotaEdit, error) {
		return "remove", func(current *placementv1.Quota) (next *placementv1.Quota, err error) {
			if current == nil {
				err = &Error{
					Kind: NotFound, Err: fmt.Errorf("no %s is set", describeQuota(key)), Next: "mortise quota ls",
				}
			}
			return nil, err
		}, nil
	})
}

// A quotaEdit returns the replacement of a quota. For both, nil means that there is no quota.
type quotaEdit func(current *placementv1.Quota) (*placementv1.Quota, error)

func describeQuota(q *placementv1.Quota) string {
	return quota.ScopeName(q.Scope) + " quota " + shellQuote(q.Pattern)
}

// parseScope returns the allowed scope with the given name.
func parseScope(cmd *cobra.Command, name string, allowed ...quota.Scope) (quota.Scope, error) {
	var names []string
	for _, s := range allowed {
		if names = append(names, quota.ScopeName(s)); name == quota.ScopeName(s) {
			return s, nil
		}
	}
	return 0, usagef(cmd.CommandPath()+" --help", "scope must be one of %s, got %q", strings.Join(names, ", "), name)
}

// quotaChange completes a command that changes the quota that its arguments name. plan returns a description of the
// change and its edit.
func (a *app) quotaChange(
	c *cobra.Command, plan func(cmd *cobra.Command, key *placementv1.Quota) (string, quotaEdit, error),
) *cobra.Command {
	var yes bool
	var reason string
	a.outputFlags(c)
	c.Flags().StringVar(&reason, "reason", "", reasonUsage)
	c.Flags().BoolVar(&yes, "yes", false, yesUsage)
	c.Args = exactArgs(2, "a scope and a pattern")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		scope, err := parseScope(cmd, args[0], quota.Client, quota.Name, quota.Prefix)
		if err != nil {
			return err
		}
		key := &placementv1.Quota{Scope: scope, Pattern: args[1]}
		verb, edit, err := plan(cmd, key)
		if err != nil {
			return err
		}
		if err := a.confirm(cmd, yes, "this will "+verb+" the "+describeQuota(key)); err != nil {
			return err
		}
		r, err := a.updateSettings(cmd.Context(), "quota "+cmd.Name(), reason, false,
			func(s *placementv1.Settings) (*placementv1.Settings, error) {
				quotas, err := editQuota(s.GetQuotas().GetQuotas(), key, edit)
				return &placementv1.Settings{Quotas: quotas}, err
			})
		if err != nil {
			return err
		}
		return a.printQuotas(r.Settings)
	}
	return c
}

// editQuota returns a validated copy of quotas in which the one with key's scope and pattern is edited.
func editQuota(quotas []*placementv1.Quota, key *placementv1.Quota, edit quotaEdit) (*placementv1.Quotas, error) {
	var current *placementv1.Quota
	edited := new(placementv1.Quotas)
	for _, q := range quotas {
		if quota.Compare(q, key) == 0 {
			current = q
		} else {
			edited.Quotas = append(edited.Quotas, q)
		}
	}
	next, err := edit(current)
	if err != nil {
		return nil, err
	}
	if next != nil {
		edited.Quotas = append(edited.Quotas, next)
	}
	slices.SortFunc(edited.Quotas, quota.Compare)
	if err := quota.Validate(edited); err != nil {
		return nil, usagef("mortise help quota", "%v", err)
	}
	return edited, nil
}
