package mortise

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/sdk/internal/memservice"
)

// A grant follows its hold to another tag, as does one that stays in the source shard.
func TestGrantsFollowTheirTags(t *testing.T) {
	withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
		c := b.open(Config{Endpoints: oneGateway})
		moves, stays := b.lock(c, "job"), b.lock(c, "jab")
		for i := range 12 {
			b.svc.With(func(m *memservice.Model, now memservice.Time) { m.Move("job", now) })
			time.Sleep(7 * time.Second)
			synctest.Wait()
			for _, g := range []*Grant{moves, stays} {
				left := time.Until(g.Deadline())
				if err := g.Check(t.Context()); err != nil || left < DefaultSessionTTL/2 || left > DefaultSessionTTL {
					t.Fatalf("%s after migration %d: %v, with %v of the lease left", g.Name(), i+1, err, left)
				}
			}
		}
	})
}
