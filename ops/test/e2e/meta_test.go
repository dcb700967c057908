package e2e

import (
	"slices"
	"strings"
	"testing"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestMetaShardStopped kills so many nodes that the meta shard has no majority while
// every lock shard has one: nothing can be moved, and clients notice a leader less and no
// more. Locks are held, taken and released, and those of the dead pass on.
func TestMetaShardStopped(t *testing.T) {
	mostlyWaits(t)
	// The meta shard's three replicas spread over regions, those of locks over the
	// nodes of the first one.
	c := startNamed(t, "n", "", "", "", "far")
	const ttl = 5 * time.Second
	var killed []*server
	st := c.status()
	for _, r := range st.Map.Shards[0].Replicas {
		for _, n := range st.Map.Nodes {
			if s := c.named(n.Name); n.Id == r.Node && s.grpc != c.grpc {
				killed = append(killed, s)
			}
		}
	}
	if !slices.Contains(killed, c.servers[3]) || len(killed) != 2 {
		t.Fatalf("the meta shard should have one of three replicas in the second region; it has %v", st.Map.Shards[0].Replicas)
	}
	o := operator{t, []string{c.grpc}}
	const change = "shard balance set --replace-after 11m --yes --request-timeout 2s"
	o.do(change, "replaced after 11m")

	names := c.namesOf()
	holder := open(t, "holder", ttl, c.grpc)
	var held []*mortise.Grant
	for _, name := range names {
		held = append(held, lock(t, holder, name, ttl))
	}
	l := startLoad(t, loadSpec{clients: 20, ttl: ttl, think: 200 * time.Millisecond, names: 8, contested: 10, patience: 20 * time.Second}, c.grpc)
	led := 0
	for _, s := range c.leaders() {
		if slices.Contains(killed, s) {
			led++
		}
	}
	c.kill(killed...)
	begun, before := time.Now(), l.pairs.Load()
	dead, tokens := startHolder(t, holderSpec{Endpoints: []string{c.grpc}, Owner: "dead", TTL: ttl, Names: []string{"dead"}})
	dead.kill()
	if g := lock(t, holder, "dead", 3*ttl); uint64(g.Token()) <= tokens["dead"] {
		t.Errorf("token %d after %d", g.Token(), tokens["dead"])
	} else {
		release(t, g)
	}
	for _, name := range names {
		release(t, lock(t, holder, name+"/new", ttl))
	}
	pause(t.Context(), pick(0, time.Minute)-time.Since(begun))
	if out, err := o.try(change); err == nil || !strings.Contains(err.Error(), "the meta shard has no settled leader") {
		t.Errorf("without the meta shard a change of placement should fail and say why: %s, %v", out, err)
	}
	for _, g := range held {
		if err := g.Err(); err != nil {
			t.Errorf("the holder lost %s: %v", g.Name(), err)
			continue
		}
		release(t, g)
	}
	figure(t, "the meta shard was stopped for %v, with the leaders of %d shards: %d pairs meanwhile, and %d locks held all along", time.Since(begun).Round(time.Second), led, l.pairs.Load()-before, len(held))

	c.restart(killed...)
	eventually(t, time.Minute, "a change", func() error {
		_, err := o.try(change)
		return err
	})
	l.stop()
}
