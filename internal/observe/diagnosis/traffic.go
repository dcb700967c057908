package diagnosis

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// HotRate is the rate, in acquires per second, from which a lock counts as hot.
	HotRate = 100
	// dominantShare is the share of a shard's acquires at which a single lock dominates the shard.
	dominantShare = 0.5
	// minRejectedRate is the rate of quota rejections, per second, from which they are reported.
	minRejectedRate = 1
	// minRemoteRate is the rate, in acquires per second, from which a better home region is reported.
	minRemoteRate = 1
)

// Dominates reports whether a lock certainly receives at least half of its shard's acquires, so that a split would not
// spread the shard's load.
func Dominates(n *placementv1.NameLoad) bool {
	return n.Rate > 0 && n.Share*(n.Rate-n.ErrorBound)/n.Rate >= dominantShare
}

// isolated reports whether a shard is dedicated to the name. Load reports are no guide, because they name the previous
// shard for a while after a migration.
func isolated(m *placementv1.Map, name string) bool {
	hash := shard.HashName(name)
	return slices.ContainsFunc(m.Shards, func(s *placementv1.Shard) bool {
		return len(s.Owns) == 1 && s.Owns[0].HashFirst == hash && s.Owns[0].HashLast == hash
	})
}

func hotNames(s *State) (found []Finding) {
	quotas := sync.OnceValue(func() *quota.Table { return quota.NewTable(s.Cluster.Map.GetSettings().GetQuotas()) })
	for _, n := range s.Loads.GetNames() {
		f := Finding{Severity: Warning, Object: n.Name, Commands: []string{command("hot names", "")}}
		switch {
		case n.Rate-n.ErrorBound >= HotRate && Dominates(n) && !isolated(s.Cluster.Map, n.Name):
			f.Cause = fmt.Sprintf("Lock %s is hot: %.0f acquires/s, %.0f%% of shard %d",
				n.Name, n.Rate, 100*n.Share, n.Shard)
			if n.RejectedRate >= minRejectedRate {
				f.Cause += fmt.Sprintf("; quotas reject %.0f/s", n.RejectedRate)
			}
			f.Advice = "Give the lock a shard of its own, so that it does not delay other locks."
			f.Commands = append(f.Commands, command("shard isolate", "--wait", n.Name))
		case n.RejectedRate >= minRejectedRate: // the report does not say by which limit
			f.Cause = fmt.Sprintf("Quotas reject %.0f acquires/s of lock %s", n.RejectedRate, n.Name)
			if limits := listLimits(quotas().Limits(quota.Subject{Scope: quota.Name, Name: n.Name})); limits != "" {
				f.Cause += ", whose quota has " + limits
			}
			f.Advice = "The callers' errors name the limit. Raise that limit if the use is intended."
		default:
			continue
		}
		if n.BusiestClient != "" {
			f.Cause += "; the busiest client is " + n.BusiestClient
		}
		f.Cause += "."
		found = append(found, f)
	}
	return found
}

// listLimits returns the limits that apply to a lock's acquires, as in "rate 1000, waiters 1".
func listLimits(l quota.Limits) string {
	var parts []string
	add := func(r quota.Resource, isSet bool, value any) {
		if isSet {
			parts = append(parts, fmt.Sprintf("%s %v", r, value))
		}
	}
	add(quota.Rate, l.Rate > 0, l.Rate)
	add(quota.Holds, l.Holds > 0, l.Holds)
	add(quota.Waiters, l.Waiters > 0, l.Waiters)
	add(quota.MaxTTL, l.MaxTTL > 0, l.MaxTTL)
	add(quota.MaxMinHold, l.MaxMinHold > 0, l.MaxMinHold)
	return strings.Join(parts, ", ")
}

// reachedLimits returns a sentence for each count that is known to be at its limit. The reported rate includes reads
// and retries, so it does not show whether the limit on the rate is reached.
func reachedLimits(u *placementv1.Usage) (text string) {
	add := func(r quota.Resource, used uint64, limit uint32) {
		if limit > 0 && used >= uint64(limit) {
			text += fmt.Sprintf(" It has reached its limit on %s (%d of %d).", r, used, limit)
		}
	}
	add(quota.Sessions, u.GetSessions(), u.Quota.GetSessions())
	add(quota.Holds, u.GetHolds(), u.Quota.GetHolds())
	add(quota.Waiters, u.GetWaiters(), u.Quota.GetWaiters())
	return text
}

// throttledClients reports the prefixes and clients whose requests are rejected. A rejection counts for its client and
// for its prefixes, whichever quota caused it, so a finding does not claim that its subject exceeds a quota.
func throttledClients(s *State) (found []Finding) {
	add := func(scope string, u *placementv1.Usage) {
		if u.RejectedRate < minRejectedRate {
			return
		}
		f := Finding{
			Severity: Warning, Object: u.Subject,
			Cause: fmt.Sprintf("Quotas reject %.0f of the %.0f requests/s of %s %s, which has a quota.",
				u.RejectedRate, u.Rate, scope, u.Subject) + reachedLimits(u),
			Advice:   "The callers' errors name the limit. Raise that limit if the use is intended.",
			Commands: []string{command("quota usage", "")},
		}
		if u.Quota == nil {
			f.Cause = fmt.Sprintf("Quotas reject %.0f of the %.0f requests/s of %s %s, which has no quota of its own.",
				u.RejectedRate, u.Rate, scope, u.Subject)
		}
		found = append(found, f)
	}
	for _, u := range s.Prefixes.GetUsage() {
		add("prefix", u)
	}
	explained := len(found) > 0
	for _, u := range s.Clients.GetUsage() {
		if u.Quota != nil || !explained {
			add("client", u)
		}
	}
	return found
}

func wrongHomeRegions(s *State) (found []Finding) {
	for _, p := range s.Pins.GetSuggestions() {
		if p.FasterRate < minRemoteRate {
			continue
		}
		subject := "Prefix " + p.Prefix
		if p.Prefix == "" {
			subject = "The default pin"
		}
		found = append(found, Finding{
			Severity: Warning, Object: p.Prefix,
			Cause: fmt.Sprintf("%s is homed in %s, but its clients are closer to %s: "+
				"an acquire takes %.0f ms and would take %.0f ms there.",
				subject, p.FromRegion, p.ToRegion, p.CurrentLatencyMs, p.ProjectedLatencyMs),
			Advice:   "If the traffic is typical, move the prefix. Its locks stay held during the move.",
			Commands: []string{command("pin set", "--wait", p.Prefix, p.ToRegion)},
		})
	}
	return found
}

func deadlocks(s *State) (found []Finding) {
	if s.Waits == nil {
		return nil
	}
	cycles, _ := s.Waits.Deadlocks() // State.Unchecked reports an incomplete search
	for _, d := range cycles {
		if len(d.Cycle) == 1 { // goroutines that share a session routinely wait for each other
			continue
		}
		f := Finding{
			Severity: Critical, Object: d.Victim.Lock, Cause: "Deadlock: ",
			Advice:   "End one hold of the cycle, then change the clients to acquire locks in the same order.",
			Commands: []string{command("lock deadlocks", ""), d.Command()},
		}
		if d.Suspected != "" {
			f.Severity, f.Cause = Warning, "Suspected deadlock: "
			f.Advice = "The cycle may end by itself, because " + d.Suspected + ". If it lasts, end one of its holds."
		}
		const maxListed = 4
		var parts []string
		for _, w := range d.Cycle[:min(len(d.Cycle), maxListed)] {
			lock := w.Lock
			if w.Pool != nil {
				lock = "a pool with " + lock
			}
			parts = append(parts, fmt.Sprintf("%s waits for %s, held by %s", w.Waiter.Client, lock, w.Holder.Client))
		}
		if more := len(d.Cycle) - maxListed; more > 0 {
			parts = append(parts, fmt.Sprintf("and %d more", more))
		}
		f.Cause += strings.Join(parts, "; ") + "."
		found = append(found, f)
	}
	return found
}
