package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// dueCredentials reports the clients' credentials that are due for renewal, those in use first. The findings are never
// critical, because a client may have a replacement that it has not presented yet.
func dueCredentials(s *State) (found []Finding) {
	var used, unused []*placementv1.ExpiringCredential
	for _, g := range s.Cluster.Gateways {
		for _, c := range g.ExpiringCredentials {
			switch {
			case g.Stopped || health.GatewayState(g) == health.Down:
			case c.InUse:
				used = append(used, c)
			default:
				unused = append(unused, c)
			}
		}
	}
	type key struct {
		credential string
		end        int64
	}
	seen := map[key]bool{}
	for _, group := range [][]*placementv1.ExpiringCredential{used, unused} {
		slices.SortStableFunc(group, func(a, b *placementv1.ExpiringCredential) int {
			return cmp.Compare(a.NotAfterUnixMs, b.NotAfterUnixMs)
		})
		for _, c := range group {
			if k := (key{c.Credential, c.NotAfterUnixMs}); !seen[k] {
				seen[k] = true
				found = append(found, credentialFinding(c, s.Now))
			}
		}
	}
	return found
}

func credentialFinding(c *placementv1.ExpiringCredential, now time.Time) Finding {
	end := time.UnixMilli(c.NotAfterUnixMs)
	left, at := end.Sub(now), end.UTC().Format(time.RFC3339)
	f := Finding{
		Severity: Warning, Object: c.Identity, Cause: fmt.Sprintf("The %s of identity %s ", c.Credential, c.Identity),
		Advice: "Add a new token to the identity, give it to the clients, and then remove the old token from " +
			"the policy.",
		Commands: []string{command("policy token", "", c.Identity+".token"), command("policy show", "")},
	}
	switch {
	case left <= 0:
		f.Cause += "expired at " + at + ", and a client has presented it within the last minute."
	case c.InUse:
		f.Cause += fmt.Sprintf("expires in %s, at %s. A client uses it, and will lose its locks unless it has a "+
			"replacement by then.", formatLong(left), at)
	default:
		f.Cause += fmt.Sprintf("expires in %s, at %s. The identity has no later token.", formatLong(left), at)
	}
	if strings.HasPrefix(c.Credential, "certificate ") {
		f.Advice = "Issue a new certificate and replace the client's files. If the client has new files already, it " +
			"keeps its locks, and this finding ends when it reconnects."
		f.Commands = []string{command("session ls", "")}
	}
	return f
}
