package quota

import (
	"cmp"
	"maps"
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// The default and maximum number of rows of a usage report.
const defaultRows, maxRows = 20, 1000

// UsageCaveat states what the rates of a usage report omit.
const UsageCaveat = "Only requests that reached a running gateway are counted. " +
	"The rate of rejections omits the quotas of names."

// Busiest returns a usage report from the ledgers' responses to a query with WantTraffic. Its rows lack counts; see
// CountsQuery.
func (t *Table) Busiest(
	q *placementv1.GetUsageRequest, ledgers []*nodev1.SyncUsageResponse,
) *placementv1.GetUsageResponse {
	rows := map[string]*placementv1.Usage{}
	row := func(s Subject) *placementv1.Usage {
		l := t.Limits(s)
		if s.Scope != q.Scope || q.WithQuota && l == (Limits{}) || q.Subject != "" && s.Name != q.Subject {
			return new(placementv1.Usage) // discarded
		}
		if rows[s.Name] == nil {
			rows[s.Name] = &placementv1.Usage{Subject: s.Name, Quota: l.Encode(s)}
		}
		return rows[s.Name]
	}
	for _, r := range ledgers {
		seconds := max(time.Duration(r.TrafficWindowMs)*time.Millisecond, time.Second).Seconds()
		for _, traffic := range r.Traffic {
			u := row(DecodeSubject(traffic.Subject))
			u.Rate = max(u.Rate, float64(traffic.Offered)/seconds)
			u.RejectedRate = max(u.RejectedRate, float64(traffic.Rejected)/seconds)
		}
		for _, s := range r.Exhausted {
			row(DecodeSubject(s))
		}
	}
	if q.Subject != "" {
		row(Subject{q.Scope, q.Subject})
	} else if q.WithQuota {
		for client := range t.clients.exact {
			row(Subject{Client, client})
		}
		for _, prefix := range t.prefixes.sorted {
			row(Subject{Prefix, prefix})
		}
	}
	sorted := slices.SortedFunc(maps.Values(rows), func(a, b *placementv1.Usage) int {
		if q.RejectedFirst && a.RejectedRate != b.RejectedRate {
			return cmp.Compare(b.RejectedRate, a.RejectedRate)
		}
		return cmp.Or(cmp.Compare(b.Rate, a.Rate), cmp.Compare(a.Subject, b.Subject))
	})
	n := min(len(sorted), int(cmp.Or(q.Limit, defaultRows)), maxRows)
	return &placementv1.GetUsageResponse{Usage: sorted[:n], Omitted: uint32(len(sorted) - n)}
}

// CountsQuery returns the query whose responses AddCounts needs.
func CountsQuery(scope Scope, rows []*placementv1.Usage) *nodev1.SyncUsageRequest {
	q := new(nodev1.SyncUsageRequest)
	for _, u := range rows {
		l := limitsOf(u.Quota)
		q.Accounts = append(q.Accounts, &nodev1.AccountReport{
			Subject: Subject{scope, u.Subject}.Encode(), WantCounts: l.countsLocks(), WantSessions: l.Sessions > 0,
		})
	}
	return q
}

// AddCounts sets the counts that the rows' quotas limit.
func AddCounts(rows []*placementv1.Usage, responses []*nodev1.SyncUsageResponse) {
	for i, u := range rows {
		t, l := combine(responses, i), limitsOf(u.Quota)
		if l.Sessions > 0 {
			u.Sessions = new(t.GetSessions())
		}
		if l.Holds > 0 {
			u.Holds = new(t.Holds + t.Waits)
		}
		if l.Waiters > 0 {
			u.Waiters = new(t.Waits)
		}
	}
}

// Encode returns the limits as a quota on s, or nil if there are none.
func (l Limits) Encode(s Subject) *placementv1.Quota {
	if l == (Limits{}) {
		return nil
	}
	set := func(v uint32) *uint32 {
		if v == 0 {
			return nil
		}
		return &v
	}
	return &placementv1.Quota{
		Scope: s.Scope, Pattern: s.Name, Rate: set(l.Rate), Burst: set(l.Burst), Sessions: set(l.Sessions),
		Holds: set(l.Holds), Waiters: set(l.Waiters), MaxTtlMs: set(uint32(l.MaxTTL.Milliseconds())),
		MaxMinHoldMs: set(uint32(l.MaxMinHold.Milliseconds())),
	}
}
