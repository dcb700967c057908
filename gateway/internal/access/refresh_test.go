package access

import (
	"testing"
	"time"
)

// A client that keeps presenting the same JWT is asked a few times, from the last minute until just before the expiry.
func TestRequestsForOneJWT(t *testing.T) {
	for _, life := range []time.Duration{time.Second, time.Minute, 24 * time.Hour} {
		for _, random := range []float64{0, 0.5, 0.999} {
			var leads []time.Duration
			for lead, ok := nextLead(life, random); ok; lead, ok = nextLead(lead, random) {
				leads = append(leads, lead)
			}
			if n := len(leads); n == 0 || n > 10 || leads[0] > min(life/2, maxLead) || leads[n-1] >= 2*minLead {
				t.Errorf("a JWT of %v is asked for at %v before its expiry", life, leads)
			}
		}
	}
}
