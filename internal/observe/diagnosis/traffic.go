package diagnosis

import (
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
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
	for _, n := range s.Loads.GetNames() {
		f := Finding{
			Severity: Warning, Object: n.Name, Cause: fmt.Sprintf("Lock %s is hot: %.0f acquires/s", n.Name, n.Rate),
			Advice:   "Change the client to use finer-grained locks or to retry less often, or raise the lock's quota.",
			Commands: []string{command("hot names", "")},
		}
		shared := n.Rate-n.ErrorBound >= HotRate && Dominates(n) && !isolated(s.Cluster.Map, n.Name)
		if !shared && n.RejectedRate < minRejectedRate {
			continue
		}
		if shared {
			f.Cause += fmt.Sprintf(", %.0f%% of shard %d", 100*n.Share, n.Shard)
			f.Advice = "Give the lock a shard of its own, so that it does not delay other locks."
			f.Commands = append(f.Commands, command("shard isolate", "--wait", n.Name))
		}
		if n.RejectedRate >= minRejectedRate {
			f.Cause += fmt.Sprintf("; its quota rejects %.0f/s", n.RejectedRate)
		}
		if n.BusiestClient != "" {
			f.Cause += "; the busiest client is " + n.BusiestClient
		}
		f.Cause += "."
		found = append(found, f)
	}
	return found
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
				u.RejectedRate, u.Rate, scope, u.Subject),
			Advice:   "Ask its owner whether the load is intended, and raise the quota if it is.",
			Commands: []string{command("quota usage", "")},
		}
		if u.Quota == nil {
			f.Cause = fmt.Sprintf("The quotas of its locks reject %.0f of the %.0f requests/s of %s %s.",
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
