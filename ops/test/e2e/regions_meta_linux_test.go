package e2e

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/wan"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestRegionsWithoutMeta leaves the meta shard without a majority anywhere: one of its
// replicas dies, and the link between the regions is cut. Locking goes on in both, for
// the dead as well as for the living; changes of the map wait and say why.
func TestRegionsWithoutMeta(t *testing.T) {
	mostlyWaits(t)
	w := startRegions(t, 3)
	w.pin("us/", "us")
	ttl := pick(3*time.Second, 10*time.Second)
	voters := map[string][]*server{}
	st := w.status()
	for _, r := range st.Map.Shards[0].Replicas {
		for _, n := range st.Map.Nodes {
			if n.Id == r.Node {
				voters[n.Region] = append(voters[n.Region], w.named(n.Name))
			}
		}
	}
	most, total := voters["eu"], len(st.Map.Shards[0].Replicas)
	if len(voters["us"]) > len(most) {
		most = voters["us"]
	}
	if len(most)-1 > total/2 || total-len(most) > total/2 {
		t.Fatalf("the meta shard has a majority in one region even without one of its replicas: %v", voters)
	}
	const change = "shard balance set --replace-after 11m --yes --request-timeout 3s"
	operator{t, w.endpoints()}.do(change, "replaced after 11m")

	sides := w.sides(pick(10, 40), ttl)
	held := map[string][]*mortise.Grant{}
	for _, s := range sides {
		holder := open(t, "holder-in-"+s.region, ttl, s.at...)
		for _, name := range w.namesIn(s.region) {
			held[s.region] = append(held[s.region], lock(t, holder, name, ttl))
		}
	}
	victim := most[len(most)-1]
	w.link(wan.Link{Cut: true})
	w.kill(victim)
	begun := time.Now()
	var before [2]int64
	for i, s := range sides {
		before[i] = s.pairs.Load()
	}
	for _, s := range sides {
		at := without(s.at, victim)
		name := s.region + "/dead"
		dead, tokens := startHolder(t, holderSpec{Endpoints: at, Owner: "dead", TTL: ttl, Names: []string{name}})
		dead.kill()
		if g := lock(t, open(t, "heir-in-"+s.region, ttl, at...), name, 3*ttl); uint64(g.Token()) <= tokens[name] {
			t.Errorf("%s: token %d after %d", name, g.Token(), tokens[name])
		}
		if out, err := (operator{t, at}).try(change); err == nil || !strings.Contains(err.Error(), "the meta shard has no settled leader") {
			t.Errorf("without the meta shard a change of placement should fail in %s and say why: %s, %v", s.region, out, err)
		}
	}
	pause(t.Context(), pick(0, time.Minute)-time.Since(begun))
	for i, s := range sides {
		for _, g := range held[s.region] {
			if err := g.Err(); err != nil {
				t.Errorf("the holder lost %s: %v", g.Name(), err)
				continue
			}
			release(t, g)
		}
		figure(t, "%s went on for %v without the meta shard: %d pairs, and %d locks held all along", s.region, time.Since(begun).Round(time.Second), s.pairs.Load()-before[i], len(held[s.region]))
	}

	w.link(wan.Link{Delay: roundTrip / 2})
	eventually(t, time.Minute, "a change", func() error {
		_, err := operator{t, without(w.endpoints(), victim)}.try(change)
		return err
	})
	for _, s := range sides {
		s.stop()
	}
}

// without leaves out the gateway of a server.
func without(at []string, s *server) []string {
	return slices.DeleteFunc(slices.Clone(at), func(a string) bool { return a == s.grpc })
}
