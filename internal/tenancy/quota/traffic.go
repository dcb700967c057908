package quota

import (
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/sketch"
)

const (
	// A gateway tracks more subjects of each scope than it reports, because the least busy are mostly noise.
	gatewayTracked, gatewayReported = 256, 64
	ledgerTracked                   = 1024
	trafficWindow                   = 10 * time.Second
)

// trafficScopes are the scopes whose traffic gateways count. Leaders count names.
var trafficScopes = [...]Scope{Client, Prefix}

// trafficCounter counts a gateway's operations in one scope and sync interval, in bounded memory.
type trafficCounter struct{ offered, rejected *sketch.Sketch }

func (c *trafficCounter) add(name string, rejected bool) {
	if c.offered == nil {
		c.offered, c.rejected = sketch.New(gatewayTracked), sketch.New(gatewayTracked)
	}
	c.offered.Add(name, 1)
	if rejected {
		c.rejected.Add(name, 1)
	}
}

// take returns the busiest subjects and resets the counter.
func (c *trafficCounter) take(scope Scope) []*nodev1.Traffic {
	if c.offered == nil {
		return nil
	}
	defer func() { *c = trafficCounter{} }()
	return busiest(scope, c.offered, c.rejected, gatewayReported)
}

// busiest returns the n most frequent and the n most rejected subjects, with their guaranteed counts. Upper bounds
// would accumulate errors from gateway to ledger, and could blame an innocent client.
func busiest(scope Scope, offered, rejected *sketch.Sketch, n int) []*nodev1.Traffic {
	offers, rejections := guaranteedCounts(offered), guaranteedCounts(rejected)
	var top []*nodev1.Traffic
	listed := map[string]bool{}
	for _, it := range slices.Concat(offered.Top(n), rejected.Top(n)) {
		if !listed[it.Name] {
			listed[it.Name] = true
			top = append(top, &nodev1.Traffic{
				Subject:  Subject{scope, it.Name}.Encode(),
				Offered:  max(offers[it.Name], rejections[it.Name]),
				Rejected: rejections[it.Name],
			})
		}
	}
	return top
}

func guaranteedCounts(s *sketch.Sketch) map[string]uint64 {
	counts := map[string]uint64{}
	for _, it := range s.Top(ledgerTracked) {
		counts[it.Name] = it.Count - it.Error
	}
	return counts
}

// Encode returns the subject's wire form.
func (s Subject) Encode() *nodev1.QuotaSubject {
	return &nodev1.QuotaSubject{Scope: s.Scope, Name: s.Name}
}

// DecodeSubject is the inverse of Subject.Encode.
func DecodeSubject(s *nodev1.QuotaSubject) Subject { return Subject{s.GetScope(), s.GetName()} }
