package monitor

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

const (
	// otherClients is the subject of all clients that the settings do not name.
	otherClients = "(other)"
	// allClients is the subject of the totals. They are counted separately, because a sum over the teams would fall
	// when a team is removed, which Prometheus would take for a restart.
	allClients = "(all)"
)

// teamIndex has the teams of one placement map. It is immutable.
type teamIndex struct {
	placement  *placementv1.Map
	bySubject  map[quota.Subject]*team
	byOwner    map[shard.Owner]*team
	other, all *team
	prefixes   []string // sorted
}

// SetMap adopts the teams of a placement map, unless it has seen a newer one.
func (m *Monitor) SetMap(next *placementv1.Map) {
	m.updateMu.Lock()
	defer m.updateMu.Unlock()
	old := *m.teams.Load()
	switch {
	case next.ClusterId == old.placement.GetClusterId() && next.Generation <= old.placement.GetGeneration():
	case proto.Equal(next.Settings, old.placement.GetSettings()):
		old.placement = next
		m.teams.Store(&old)
	default:
		x := m.newIndex(next, &old)
		m.teams.Store(x)
		for s := range old.bySubject {
			if x.bySubject[s] == nil {
				m.metrics.remove(s)
			}
		}
	}
}

func (m *Monitor) newIndex(placement *placementv1.Map, old *teamIndex) *teamIndex {
	x := &teamIndex{placement: placement, bySubject: map[quota.Subject]*team{}, byOwner: map[shard.Owner]*team{}}
	add := func(scope quota.Scope, name string) *team {
		s := quota.Subject{Scope: scope, Name: name}
		t := cmp.Or(x.bySubject[s], old.bySubject[s])
		if t == nil {
			t = m.metrics.add(s)
		}
		x.bySubject[s] = t
		return t
	}
	x.other, x.all = add(quota.Client, otherClients), m.all
	if identities := placement.GetSettings().GetPolicy().GetIdentities(); len(identities) > 0 {
		add(quota.Client, policy.SuperuserName)
		for _, id := range identities {
			add(quota.Client, id.Name)
		}
	}
	for _, q := range placement.GetSettings().GetQuotas().GetQuotas() {
		if q.Scope == quota.Prefix {
			x.prefixes = append(x.prefixes, q.Pattern)
		}
		if q.Scope != quota.Name && !strings.HasSuffix(q.Pattern, "*") {
			add(q.Scope, q.Pattern)
		}
	}
	slices.Sort(x.prefixes)
	for s, t := range x.bySubject {
		if s.Scope == quota.Client {
			x.byOwner[shard.OwnerOf(s.Name)] = t
		}
	}
	return x
}

// client returns the team of an identity or a client name.
func (x *teamIndex) client(name string) *team {
	return cmp.Or(x.bySubject[quota.Subject{Scope: quota.Client, Name: name}], x.other)
}

// account returns the team that owns a registration.
func (x *teamIndex) account(a shard.Account) *team {
	if a.Owner != 0 {
		return cmp.Or(x.byOwner[a.Owner], x.other)
	}
	return x.client(a.Client)
}

// prefix returns the team of a prefix, or nil.
func (x *teamIndex) prefix(p string) *team {
	return x.bySubject[quota.Subject{Scope: quota.Prefix, Name: p}]
}

// withPrefixes yields client and the totals, unless client is nil, and then the teams of a lock's prefixes,
// longest first.
func (x *teamIndex) withPrefixes(client *team, lock string) iter.Seq[*team] {
	return func(yield func(*team) bool) {
		if client != nil && (!yield(client) || !yield(x.all)) {
			return
		}
		for i := range shard.MatchPrefixes(x.prefixes, lock) {
			if !yield(x.prefix(x.prefixes[i])) {
				return
			}
		}
	}
}
