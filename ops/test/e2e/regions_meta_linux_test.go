package e2e

import (
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/wan"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestRegionsWithoutMeta kills one meta replica and partitions the regions, so that neither has a meta
// quorum. Locking and lease expiry must keep working in both, and placement changes must fail with the
// reason.
func TestRegionsWithoutMeta(t *testing.T) {
	parallelUnlessLong(t)
	w := startRegions(t, 3)
	w.pin("us/", "us")
	ttl := pick(shortTTL, 10*time.Second)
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
	admin{t, w.Endpoints()}.do(change, "replace-after 11m")

	loads := w.loads(pick(10, 40), ttl)
	held := map[string][]*mortise.Grant{}
	for _, s := range loads {
		holder := open(t, "holder-in-"+s.region, ttl, s.endpoints...)
		for _, name := range w.namesIn(s.region) {
			held[s.region] = append(held[s.region], lock(t, holder, name, ttl))
		}
	}
	victim := most[len(most)-1]
	w.setLink(wan.Link{Cut: true})
	w.Kill(victim)
	started := time.Now()
	var before [2]int64
	for i, s := range loads {
		before[i] = s.pairs.Load()
	}
	for _, s := range loads {
		at := without(s.endpoints, victim)
		name := s.region + "/dead"
		dead, tokens := startHolder(t, holderSpec{Endpoints: at, Owner: "dead", TTL: ttl, Names: []string{name}})
		dead.Kill()
		if g := lock(t, open(t, "successor-in-"+s.region, ttl, at...), name, 3*ttl); uint64(g.Token()) <= tokens[name] {
			t.Errorf("%s: token %d after %d", name, g.Token(), tokens[name])
		}
		admin{t, at}.wantNoMetaLeader(change)
	}
	pause(t.Context(), pick(0, time.Minute)-time.Since(started))
	for i, s := range loads {
		releaseAll(t, held[s.region])
		figure(t, "%s served for %v without meta quorum: %d pairs completed, %d locks held throughout",
			s.region, time.Since(started).Round(time.Second), s.pairs.Load()-before[i], len(held[s.region]))
	}

	w.setLink(wan.Link{Delay: roundTrip / 2})
	cluster.Eventually(t, time.Minute, "a placement change to succeed", func() error {
		_, err := admin{t, without(w.Endpoints(), victim)}.try(change)
		return err
	})
	for _, s := range loads {
		s.stop()
	}
}

// without returns the endpoints other than that of s.
func without(at []string, s *cluster.Server) []string {
	return slices.DeleteFunc(slices.Clone(at), func(a string) bool { return a == s.GRPC })
}
