package access

import (
	"context"
	"sync"

	"github.com/mortise-lock/mortise/gateway/internal/jwtauth"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"golang.org/x/time/rate"
)

// snapshot is the access configuration under one version of the cluster's settings. Only the fields under mu are
// mutable.
type snapshot struct {
	known      bool // a node has supplied the settings
	enforced   bool // there is a policy or a superuser
	settings   *placementv1.Settings
	policy     *policy.Policy // empty if the settings have none, or an invalid one
	superusers *policy.Policy
	issuers    jwtauth.Verifier
	// replaced ends when a newer snapshot has been installed.
	replaced context.Context
	replace  context.CancelFunc

	mu       sync.Mutex
	jwts     map[policy.Hash]principal
	limiters map[string]*rate.Limiter // by identity
}

// An identity whose verb covers only some names may make tenantAdminRate forced releases and PlacementService calls per
// second at each gateway. The burst allows for releasing all the holds that one Describe lists.
const (
	tenantAdminRate  = 50
	tenantAdminBurst = 1100
)

func (s *snapshot) tenantLimiter(id *policy.Identity) *rate.Limiter {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.limiters[id.Name] == nil {
		s.limiters[id.Name] = rate.NewLimiter(tenantAdminRate, tenantAdminBurst)
	}
	return s.limiters[id.Name]
}

// successor returns the snapshot for other settings. If their policy is invalid, it has no identities.
func (s *snapshot) successor(settings *placementv1.Settings, hasSuperusers bool) (*snapshot, error) {
	doc := settings.GetPolicy()
	next := &snapshot{
		known: true, enforced: doc != nil || hasSuperusers, settings: settings, policy: new(policy.Policy),
		superusers: s.superusers, limiters: map[string]*rate.Limiter{},
	}
	next.replaced, next.replace = context.WithCancel(context.Background())
	if doc == nil {
		return next, nil
	}
	compiled, err := policy.Compile(doc)
	if err == nil {
		next.policy, next.issuers = compiled, s.issuers.With(doc.Issuers)
	}
	return next, err
}
