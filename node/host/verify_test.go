package host

import (
	"fmt"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// A shard keeps granting locks for as long as its replicas take to hash their states, and the hashes are still those of
// one index.
func TestVerifyDoesNotBlockWorkers(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	m := c.init(1)
	g := &testGateway{c: c}
	g.acquire(m, 1, "first")
	for _, n := range c.nodes {
		n.member.Load().workers.hashing.Lock()
	}
	done := make(chan *placementv1.VerifyShardResponse, 1)
	go func() {
		r, err := placementService{n: c.nodes[0]}.VerifyShard(t.Context(), &placementv1.VerifyShardRequest{Shard: 1})
		if err != nil {
			t.Error(err)
		}
		done <- r
	}()
	for i := 0; len(done) == 0 || i <= 20; i++ {
		g.acquire(m, 1, fmt.Sprint("lock-", i))
		if i == 20 {
			for _, n := range c.nodes {
				n.member.Load().workers.hashing.Unlock()
			}
		}
	}
	r := <-done
	for _, h := range r.GetReplicas() {
		if len(r.Replicas) != 3 || h.Hash == nil || *h.Hash != r.Replicas[0].GetHash() {
			t.Fatalf("got %v, want three equal hashes", r)
		}
	}
}
