package access

import (
	"cmp"
	"crypto/x509"
	"maps"
	"slices"
	"sync"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
)

const (
	// A certificate is due in the last quarter of its lifetime, within these bounds. A static token has no start, and
	// gets the longest notice.
	minNotice, maxNotice = 3 * 24 * time.Hour, 14 * 24 * time.Hour
	// maxAutomaticLifetime is a day, and an hour of backdating. Like a JWT, a certificate with such a lifetime is
	// renewed by a program, and is never due.
	maxAutomaticLifetime = 25 * time.Hour
	// recentUse is how long a credential counts as in use after its last call.
	recentUse = time.Minute
	// maxTrackedCredentials bounds the credentials of single calls. The limit of streams bounds the others.
	maxTrackedCredentials  = 1 << 14
	maxReportedCredentials = 20
)

// expiry describes a credential that a person must renew. The zero value stands for any other credential.
type expiry struct {
	identity, credential string
	// dueMS and endMS are Unix times. From dueMS on, the credential is reported.
	dueMS, endMS int64
}

func tokenExpiry(identity, credential string, end time.Time) expiry {
	if end.IsZero() {
		return expiry{}
	}
	return expiry{identity, credential, end.Add(-maxNotice).UnixMilli(), end.UnixMilli()}
}

func certificateExpiry(identity, credential string, cert *x509.Certificate) expiry {
	lifetime := cert.NotAfter.Sub(cert.NotBefore)
	if lifetime <= maxAutomaticLifetime {
		return expiry{}
	}
	notice := min(max(lifetime/4, minNotice), maxNotice)
	return expiry{identity, credential, cert.NotAfter.Add(-notice).UnixMilli(), cert.NotAfter.UnixMilli()}
}

func (e expiry) isDue(now time.Time) bool { return e != expiry{} && now.UnixMilli() >= e.dueMS }

// lastTokens returns the token that expires last of each identity whose tokens all expire. A job that runs rarely
// depends on that token, although no gateway has seen it lately.
func lastTokens(p, superusers *policy.Policy) []expiry {
	last, lasting := map[string]expiry{}, map[string]bool{}
	for hash := range p.Tokens() {
		id, end := p.ByToken(hash)
		superuser, _ := superusers.ByToken(hash)
		switch {
		case p.Revoked().Token(hash):
		case end.IsZero() || superuser != nil:
			lasting[id.Name] = true
		case end.UnixMilli() > last[id.Name].endMS:
			last[id.Name] = tokenExpiry(id.Name, describeToken(hash), end)
		}
	}
	maps.DeleteFunc(last, func(identity string, _ expiry) bool { return lasting[identity] })
	return slices.Collect(maps.Values(last))
}

// credentialUses tracks the credentials in use that have an expiry. It is safe for concurrent use.
type credentialUses struct {
	mu   sync.Mutex
	uses map[expiry]credentialUse
}

type credentialUse struct {
	streams  int
	lastCall time.Time
}

// presented records a call. It takes no lock for a credential that is not due.
func (c *credentialUses) presented(e expiry) {
	if !e.isDue(time.Now()) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if u, known := c.uses[e]; known || len(c.uses) < maxTrackedCredentials {
		c.uses[e] = credentialUse{u.streams, time.Now()}
	}
}

// addStreams changes the number of open streams that have a credential, which can become due while they are open.
func (c *credentialUses) addStreams(e expiry, n int) {
	if e == (expiry{}) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	u := c.uses[e]
	u.streams += n
	c.uses[e] = u
}

// forgetCalls is for a new policy, which may have removed a credential or changed its expiry.
func (c *credentialUses) forgetCalls() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for e, u := range c.uses {
		c.uses[e] = credentialUse{streams: u.streams}
	}
}

// due returns the credentials in use that are due, and forgets those that are no longer in use.
func (c *credentialUses) due(now time.Time) (due []expiry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for e, u := range c.uses {
		if u.streams == 0 && now.Sub(u.lastCall) > recentUse {
			delete(c.uses, e)
		} else if e.isDue(now) {
			due = append(due, e)
		}
	}
	return due
}

// ExpiringCredentials returns the credentials that are due for renewal: first those in use, and then the identities'
// last tokens, each in the order of their expiry. It must be called periodically.
func (g *Guard) ExpiringCredentials() (report []*placementv1.ExpiringCredential) {
	now, s := time.Now(), g.current.Load()
	var unused []expiry
	for _, e := range s.lastTokens {
		if e.isDue(now) && now.UnixMilli() < e.endMS {
			unused = append(unused, e)
		}
	}
	reported := map[expiry]bool{}
	for i, group := range [][]expiry{g.uses.due(now), unused} {
		slices.SortFunc(group, func(a, b expiry) int {
			return cmp.Or(cmp.Compare(a.endMS, b.endMS), cmp.Compare(a.credential, b.credential))
		})
		for _, e := range group {
			if !reported[e] && len(report) < maxReportedCredentials {
				reported[e] = true
				report = append(report, &placementv1.ExpiringCredential{
					Identity: e.identity, Credential: e.credential, NotAfterUnixMs: e.endMS, InUse: i == 0,
				})
			}
		}
	}
	return report
}
