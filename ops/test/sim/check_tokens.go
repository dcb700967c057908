package sim

import (
	"fmt"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// This file checks what tokens promise beyond P2, at cluster version 2:
//
//   - With right clocks, a grant whose entry is proposed at least tokenSeparation after another grant of the lock was
//     made has a higher token. That also applies if a recovery or a promotion has discarded the other grant, or if the
//     two grants are in different histories of a restore.
//   - With wrong clocks on at most a minority of each shard's voters, no counter is more than maxCounterLead ahead of
//     the true time plus the lead with which the cluster was initialized.
//
// A grant is made when the first replica applies it. The check reads grants from the state machines, so it includes
// waiters, claims and grants that no client receives. It misses a hold that ends in the step that applies its grant.
//
// At cluster version 1, a recovery or a promotion can put counters ahead of the clock. Neither promise applies then.

const (
	tokenSeparation = second
	maxCounterLead  = 3 * second
)

// timedGrant is a grant with its true Unix times in milliseconds.
type timedGrant struct {
	token              shard.Token
	proposedMS, madeMS int64
	// followsClock is set if the proposer knew of cluster version 2.
	followsClock bool
}

// grantLog has the grants of a history by lock name.
type grantLog map[string][]timedGrant

type tokenChecker struct {
	w      *World
	grants grantLog
	// original has all grants of the original history once this history has been restored.
	original grantLog
	seen     map[heldToken]bool
	// counters has the counter of each shard at the last search for its grants.
	counters map[shard.ID]shard.Token
	// proposals has the times of the entries. A hold shows its entry only by the leader's wall clock.
	proposals map[proposalKey]timedGrant
	// jumpedBlindly is set by observeMark.
	jumpedBlindly bool
}

type proposalKey struct {
	shard  shard.ID
	wallMS int64
}

func newTokenChecker(w *World) *tokenChecker {
	return &tokenChecker{
		w: w, grants: grantLog{}, seen: map[heldToken]bool{}, counters: map[shard.ID]shard.Token{},
		proposals: map[proposalKey]timedGrant{},
	}
}

// checksOrder reports whether the first promise applies.
func (tc *tokenChecker) checksOrder() bool {
	return tc.w.cfg.Clocks == RightClocks && !tc.jumpedBlindly
}

// observeMark notes a recovery or a promotion at cluster version 1 that puts the mark ahead of the clock.
func (tc *tokenChecker) observeMark(before, after *placementv1.Map) {
	if before != nil && !placement.TokensFollowClock(before) && after.TokenMark > before.TokenMark {
		now := time.UnixMilli(tc.w.clocks.trueMS())
		tc.jumpedBlindly = tc.jumpedBlindly || placement.TokensAhead(after, after.TokenMark, now) > 0
	}
}

// afterStep records the entries that a worker has proposed in a step.
func (tc *tokenChecker) afterStep(l *loop, appends []logstore.Append) {
	if !tc.checksOrder() {
		return
	}
	for i := range appends {
		key := proposalKey{appends[i].Shard, l.n.p.wallMS()}
		if _, known := tc.proposals[key]; known || len(appends[i].Entries) == 0 {
			continue
		}
		if st, _ := l.w.Status(key.shard); st.Role == "LEADER" {
			tc.proposals[key] = timedGrant{proposedMS: tc.w.clocks.trueMS(), followsClock: l.followsClock}
		}
	}
}

// applied checks the counter and the new grants of a replica that has applied entries.
func (tc *tokenChecker) applied(m *shard.Machine) {
	w := tc.w
	if m == nil || w.cfg.Clocks == AnyClocks || tc.jumpedBlindly || m.NextToken() <= tc.counters[m.ID()] {
		return
	}
	tc.counters[m.ID()] = m.NextToken()
	clock := placement.TokenClock(time.UnixMilli(w.clocks.trueMS())) + w.initialMap.TokenLead
	if ahead := uint64(m.NextToken()) - min(clock, uint64(m.NextToken())); ahead>>20 >= uint64(maxCounterLead/second) {
		w.violate("tokens", fmt.Sprintf("the counter of shard %d is %d s ahead of the clock", m.ID(), ahead>>20))
	}
	if !tc.checksOrder() {
		return
	}
	m.Registrations(func(v shard.RegistrationView) bool {
		m.EachHold(v.Registration, func(name string, t shard.Token) bool {
			if hold := (heldToken{name, uint64(t)}); !tc.seen[hold] {
				tc.seen[hold] = true
				tc.granted(m, name, t)
			}
			return true
		})
		return true
	})
}

// granted compares a new grant with the other grants of its lock.
func (tc *tokenChecker) granted(m *shard.Machine, name string, t shard.Token) {
	holders := m.Describe(name).Holders
	i := slices.IndexFunc(holders, func(h shard.HolderView) bool { return h.Token == t })
	var g timedGrant // without a known proposal, it counts only as the earlier grant
	if i >= 0 {
		g = tc.proposals[proposalKey{m.ID(), holders[i].GrantedMS}]
	}
	g.token, g.madeMS = t, tc.w.clocks.trueMS()
	tc.w.stats.TimedGrants++
	if g.proposedMS == 0 {
		tc.w.stats.UntimedGrants++
	}
	for _, o := range tc.grants[name] {
		tc.compare(name, o, g, "")
	}
	compared := false
	for _, o := range tc.original[name] {
		discarded := !tc.seen[heldToken{name, uint64(o.token)}]
		compared = tc.compare(name, o, g, " in the original history") && discarded || compared
		tc.compare(name, g, o, " in the restored history")
	}
	if compared {
		tc.w.stats.RestoredGrants++
	}
	tc.grants[name] = append(tc.grants[name], g)
}

// compare checks the order of two tokens, and reports whether the promise applies to the two grants.
func (tc *tokenChecker) compare(name string, earlier, later timedGrant, where string) bool {
	after := Time(later.proposedMS-earlier.madeMS) * ms
	if !later.followsClock || after < tokenSeparation {
		return false
	}
	if later.token <= earlier.token {
		tc.w.violateIfFirst("tokens", fmt.Sprintf("%s was granted with token %d%s, but a grant that was proposed %v "+
			"later has token %d", name, earlier.token, where, after, later.token))
	}
	return true
}
