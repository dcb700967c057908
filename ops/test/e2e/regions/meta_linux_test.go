//go:build system

package regions

import (
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/ops/test/wan"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestRegionsWithoutMeta kills one meta replica and partitions the regions, so that neither has a meta
// quorum. Locking and lease expiry must keep working in both, and placement changes must fail with the
// reason.
func TestRegionsWithoutMeta(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	w := fixture.StartRegions(t, 3)
	w.Pin("us/", "us")
	ttl := e2e.Pick(e2e.ShortTTL, 10*time.Second)
	voters := map[string][]*cluster.Server{}
	st := w.Status()
	for _, r := range st.Map.Shards[0].Replicas {
		for _, n := range st.Map.Nodes {
			if n.Id == r.Node {
				voters[n.Region] = append(voters[n.Region], w.Server(n.Name))
			}
		}
	}
	most, total := voters["eu"], len(st.Map.Shards[0].Replicas)
	if len(voters["us"]) > len(most) {
		most = voters["us"]
	}
	if len(most)-1 > total/2 || total-len(most) > total/2 {
		t.Fatalf("one region would keep a meta quorum despite the kill: %v", voters)
	}
	const change = "shard balance set --replace-after 11m --yes --request-timeout 3s"
	e2e.Admin{T: t, Endpoints: w.Endpoints()}.Do(change, "replace-after 11m")

	loads := w.Loads(e2e.Pick(10, 40), ttl)
	held := map[string][]*mortise.Grant{}
	for _, s := range loads {
		holder := e2e.Open(t, "holder-in-"+s.Region, ttl, s.Endpoints...)
		for _, name := range w.NamesIn(s.Region) {
			held[s.Region] = append(held[s.Region], e2e.Lock(t, holder, name, ttl))
		}
	}
	victim := most[len(most)-1]
	w.SetLink(wan.Link{Cut: true})
	w.Kill(victim)
	started := time.Now()
	var before [2]int64
	for i, s := range loads {
		before[i] = s.Pairs.Load()
	}
	for _, s := range loads {
		at := without(s.Endpoints, victim)
		name := s.Region + "/dead"
		dead, tokens := e2e.StartHolder(t, e2e.HolderSpec{
			Endpoints: at, Owner: "dead", TTL: ttl, Names: []string{name},
		})
		dead.Kill()
		if g := e2e.Lock(t, e2e.Open(t, "successor-in-"+s.Region, ttl, at...), name,
			3*ttl); uint64(g.Token()) <= tokens[name] {
			t.Errorf("%s: token %d after %d", name, g.Token(), tokens[name])
		}
		e2e.Admin{T: t, Endpoints: at}.WantNoMetaLeader(change)
	}
	e2e.Pause(t.Context(), e2e.Pick(0, time.Minute)-time.Since(started))
	for i, s := range loads {
		e2e.ReleaseAll(t, held[s.Region])
		e2e.Figure(t, "%s served for %v without meta quorum: %d pairs completed, %d locks held throughout",
			s.Region, time.Since(started).Round(time.Second), s.Pairs.Load()-before[i], len(held[s.Region]))
	}

	w.SetLink(wan.Link{Delay: fixture.RoundTrip / 2})
	cluster.Eventually(t, time.Minute, "a placement change to succeed", func() error {
		_, err := e2e.Admin{T: t, Endpoints: without(w.Endpoints(), victim)}.Try(change)
		return err
	})
	for _, s := range loads {
		s.Stop()
	}
}

// without returns the endpoints other than that of s.
func without(at []string, s *cluster.Server) []string {
	return slices.DeleteFunc(slices.Clone(at), func(a string) bool { return a == s.GRPC })
}
