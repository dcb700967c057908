package quota

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

// Scope is the kind of a Subject.
type Scope = placementv1.QuotaScope

// The values of Scope.
const (
	Client = placementv1.QuotaScope_QUOTA_SCOPE_CLIENT
	Name   = placementv1.QuotaScope_QUOTA_SCOPE_NAME
	Prefix = placementv1.QuotaScope_QUOTA_SCOPE_PREFIX
)

var scopeNames = map[Scope]string{Client: "client", Name: "name", Prefix: "prefix"}

// ScopeName returns "client", "name" or "prefix", or "" for an invalid scope.
func ScopeName(s Scope) string { return scopeNames[s] }

// Subject is a client, a lock or a prefix.
type Subject struct {
	Scope Scope
	Name  string
}

const (
	// DefaultNameRate is the limit on the acquires per second of one lock, unless a quota overrides it.
	DefaultNameRate = 1000
	// DefaultNameBurst lets a whole fleet join the queue of one lock at once, as it does in a leader election.
	DefaultNameBurst = 10_000
	// MaxRate is the largest configurable rate.
	MaxRate = 10_000_000
)

// Capacity bounds the number of quotas.
type Capacity struct {
	// Clients bounds the scope Client. Locks bounds each of the scopes Name and Prefix.
	Clients, Locks int
}

// The capacities of the cluster versions. Replay validates quotas, so a version's capacity must never change.
var (
	CapacityV1 = Capacity{Clients: 1024, Locks: 256}
	CapacityV2 = Capacity{Clients: 8192, Locks: 8192}
)

// Limits are the limits in effect for one subject. Zero means unlimited. Burst is positive if Rate is.
type Limits struct {
	Rate, Burst, Sessions, Holds, Waiters uint32
	MaxTTL, MaxMinHold                    time.Duration
}

func limitsOf(q *placementv1.Quota) Limits {
	l := Limits{
		Rate: q.GetRate(), Sessions: q.GetSessions(), Holds: q.GetHolds(), Waiters: q.GetWaiters(),
		MaxTTL:     time.Duration(q.GetMaxTtlMs()) * time.Millisecond,
		MaxMinHold: time.Duration(q.GetMaxMinHoldMs()) * time.Millisecond,
	}
	if l.Rate > 0 {
		l.Burst = cmp.Or(q.GetBurst(), l.Rate)
	}
	return l
}

// countsLocks reports whether enforcement needs the subject's number of holds and waits.
func (l Limits) countsLocks() bool { return l.Holds > 0 || l.Waiters > 0 }

// Validate returns an error that describes the first invalid quota. quotas may be nil.
func Validate(quotas *placementv1.Quotas, capacity Capacity) error {
	seen, perScope := map[Subject]bool{}, map[Scope]int{}
	for _, q := range quotas.GetQuotas() {
		s, limit := Subject{q.Scope, q.Pattern}, capacity.Locks
		if q.Scope == Client {
			limit = capacity.Clients
		}
		perScope[q.Scope]++
		var rule string
		switch star := strings.IndexByte(q.Pattern, '*'); {
		case ScopeName(q.Scope) == "":
			rule = "scope must be client, name or prefix"
		case shard.ValidateName(q.Pattern) != nil:
			rule = "pattern must be 1 to 512 bytes of UTF-8 without control characters"
		case star >= 0 && q.Scope == Prefix:
			rule = "a prefix is literal and must not contain *"
		case star >= 0 && star < len(q.Pattern)-1:
			rule = "pattern may contain * only at its end"
		case seen[s]:
			rule = "pattern must not appear twice"
		case perScope[q.Scope] > limit:
			rule = fmt.Sprintf("there must be at most %d quotas of this scope", limit)
		case q.GetRate() > MaxRate || q.GetBurst() > MaxRate:
			rule = fmt.Sprintf("rate and burst must be at most %d", MaxRate)
		case q.GetBurst() > 0 && q.GetRate() == 0:
			rule = "burst requires a rate"
		case q.Sessions != nil && q.Scope != Client:
			rule = "sessions can be limited only per client"
		case q.GetMaxTtlMs() > 0 && limitsOf(q).MaxTTL < time.Duration(shard.MinTTL):
			rule = "max_ttl must be at least 1s"
		}
		if rule != "" {
			return fmt.Errorf("%s quota %.64q: %s", cmp.Or(ScopeName(q.Scope), "unknown"), q.Pattern, rule)
		}
		seen[s] = true
	}
	return nil
}

// Table is an immutable index of quotas.
type Table struct {
	clients, names patterns
	prefixes       rules // of the prefixes that have a limit
	counted        []string
}

// rules are the limits of prefixes.
type rules struct {
	sorted []string
	limits []Limits // parallel to sorted
}

// patterns holds the quotas of one scope, with inheritance resolved.
type patterns struct {
	exact     map[string]Limits
	wildcards rules // by the pattern without its *
}

// NewTable indexes valid quotas, which may be nil, together with the default for names.
func NewTable(quotas *placementv1.Quotas) *Table {
	all := WithDefault(quotas)
	t := &Table{clients: newPatterns(all, Client), names: newPatterns(all, Name)}
	for _, q := range all {
		if q.Scope != Prefix {
			continue
		}
		t.counted = append(t.counted, q.Pattern)
		if l := limitsOf(q); l != (Limits{}) {
			t.prefixes.sorted, t.prefixes.limits = append(t.prefixes.sorted, q.Pattern), append(t.prefixes.limits, l)
		}
	}
	return t
}

// WithDefault returns the configured quotas and the default for names, sorted by scope and pattern.
func WithDefault(quotas *placementv1.Quotas) []*placementv1.Quota {
	fallback := &placementv1.Quota{
		Scope: Name, Pattern: "*", Rate: new(uint32(DefaultNameRate)), Burst: new(uint32(DefaultNameBurst)),
	}
	all := []*placementv1.Quota{fallback}
	for _, q := range quotas.GetQuotas() {
		if Compare(q, fallback) == 0 {
			inherit(fallback, q)
		} else {
			all = append(all, q)
		}
	}
	slices.SortFunc(all, Compare)
	return all
}

// inherit overrides the limits of base with those that q sets.
func inherit(base, q *placementv1.Quota) {
	if q.Rate != nil {
		base.Burst = nil // a burst belongs to its rate
	}
	proto.Merge(base, q)
}

// Compare orders quotas by scope and pattern.
func Compare(a, b *placementv1.Quota) int {
	return cmp.Or(cmp.Compare(a.Scope, b.Scope), cmp.Compare(a.Pattern, b.Pattern))
}

func newPatterns(all []*placementv1.Quota, scope Scope) patterns {
	var exact []*placementv1.Quota
	wildcards := map[string]*placementv1.Quota{}
	for _, q := range all {
		if prefix, wildcard := strings.CutSuffix(q.Pattern, "*"); q.Scope == scope && wildcard {
			wildcards[prefix] = q
		} else if q.Scope == scope {
			exact = append(exact, q)
		}
	}
	p := patterns{exact: map[string]Limits{}, wildcards: rules{sorted: slices.Sorted(maps.Keys(wildcards))}}
	inherited := func(name string) *placementv1.Quota {
		merged := new(placementv1.Quota)
		for _, prefix := range p.wildcards.match(nil, name) {
			inherit(merged, wildcards[prefix])
		}
		return merged
	}
	for _, q := range exact {
		merged := inherited(q.Pattern)
		inherit(merged, q)
		p.exact[q.Pattern] = limitsOf(merged)
	}
	for _, prefix := range p.wildcards.sorted {
		p.wildcards.limits = append(p.wildcards.limits, limitsOf(inherited(prefix)))
	}
	return p
}

// match returns the prefixes of name, shortest first. It overwrites buffer, which may be nil.
func (r *rules) match(buffer []string, name string) []string {
	buffer = buffer[:0]
	for i := range shard.MatchPrefixes(r.sorted, name) {
		buffer = append(buffer, r.sorted[i])
	}
	slices.Reverse(buffer)
	return buffer
}

func (p *patterns) match(name string) Limits {
	if l, ok := p.exact[name]; ok {
		return l
	}
	for i := range shard.MatchPrefixes(p.wildcards.sorted, name) {
		return p.wildcards.limits[i] // of the longest prefix
	}
	return Limits{}
}

// Limits returns the limits of a subject.
func (t *Table) Limits(s Subject) Limits {
	switch s.Scope {
	case Client:
		return t.clients.match(s.Name)
	case Name:
		return t.names.match(s.Name)
	}
	if i, found := slices.BinarySearch(t.prefixes.sorted, s.Name); found {
		return t.prefixes.limits[i]
	}
	return Limits{}
}

// CountedPrefixes returns the prefixes that have a quota, in ascending order. Leaders count their holds and waiters.
func (t *Table) CountedPrefixes() []string { return t.counted }

// isNamed reports whether a quota names the client or prefix, as opposed to matching it by a wildcard.
func (t *Table) isNamed(s Subject) bool {
	_, ok := t.clients.exact[s.Name]
	return ok || s.Scope == Prefix
}
