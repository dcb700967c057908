package host

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// A shard keeps granting locks for as long as its replicas take to hash their states, and the hashes are still those of
// one index.
func TestVerifyDoesNotBlockWorkers(t *testing.T) {
	t.Parallel()
	resume := make(chan struct{})
	c := newTestClusterOf(t, 3, func(_ int, cfg *Config) { cfg.BeforeHash = func() { <-resume } })
	m := c.init(1)
	g := &testGateway{c: c}
	g.acquire(m, 1, "first")
	done := make(chan *placementv1.VerifyShardResponse, 1)
	go func() {
		r, err := c.nodes[0].placement.VerifyShard(t.Context(), &placementv1.VerifyShardRequest{Shard: 1})
		if err != nil {
			t.Error(err)
		}
		done <- r
	}()
	for i := 0; len(done) == 0 || i <= 20; i++ {
		g.acquire(m, 1, fmt.Sprint("lock-", i))
		if i == 20 {
			close(resume)
		}
	}
	r := <-done
	for _, h := range r.GetReplicas() {
		if len(r.Replicas) != 3 || h.Hash == nil || *h.Hash != r.Replicas[0].GetHash() {
			t.Fatalf("got %v, want three equal hashes", r)
		}
	}
}

// Migrations cause no difference between the shards and the map. A map with the owners swapped does.
func TestVerifyComparesOwnership(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	m := c.init(2)
	names := placement.Selectors(m.Shards[1])
	verify := func(id uint32) (r *placementv1.VerifyShardResponse) {
		c.eventually("the shard is verified", func() bool {
			r, _ = c.nodes[id].placement.VerifyShard(t.Context(), &placementv1.VerifyShardRequest{Shard: id})
			return r != nil
		})
		return r
	}
	propose := func(command placement.Command) {
		c.eventually("the map changes", func() bool {
			for _, n := range c.nodes {
				if next, err := n.member.Load().Proposer.Propose(t.Context(), command); err == nil {
					m = next
					return true
				}
			}
			return false
		})
	}
	merge := func(from, to uint32) {
		propose(&placementv1.BeginMigrationCommand{
			Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, FromShard: from, ToShard: to,
			Names: placement.EncodeSelectors(names), Actor: "test",
		})
	}
	for _, from := range []uint32{1, 2} {
		merge(from, 3-from)
		for done := false; !done; {
			now := c.nodes[0].maps.Get()
			done = now.Generation > m.Generation && len(now.Migrations) == 0
			for _, id := range []uint32{1, 2} {
				if r := verify(id); len(r.Unlisted)+len(r.Missing) > 0 {
					t.Fatalf("shard %d during a migration: %v", id, r)
				}
			}
		}
	}

	wrong := proto.CloneOf(c.nodes[0].maps.Get())
	wrong.Generation += 100
	wrong.Shards[1].Owns, wrong.Shards[2].Owns = wrong.Shards[2].Owns, wrong.Shards[1].Owns
	for _, n := range c.nodes {
		n.maps.Set(wrong)
	}
	r := verify(1)
	want := &placementv1.VerifyShardResponse{
		Index: r.Index, Replicas: r.Replicas, Unlisted: wrong.Shards[2].Owns, Missing: wrong.Shards[1].Owns,
	}
	if !proto.Equal(r, want) {
		t.Errorf("with a wrong map: got %v, want %v", r, want)
	}
}
