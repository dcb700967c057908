package route

import (
	"testing"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// fixedRouter routes every name to one shard.
type fixedRouter shard.ID

func (r fixedRouter) Route(string) (shard.ID, bool) { return shard.ID(r), true }

// namedRequest follows redirects like a command.
type namedRequest struct {
	Request
	OwnerFunc
	d *Dispatcher
}

func (r *namedRequest) Reroute() { r.d.Resolve(&r.Request).Start(&r.Request) }

// A source that has evicted a redirect must not make the name unavailable until the map changes.
func TestNotOwnerTriesMigrationDestination(t *testing.T) {
	d := New(&timer.Queue{}, func() uint64 { return 0 }, "")
	d.Out = new(Output)
	d.UpdateMap(&placementv1.Map{
		Generation: 1, Shards: []*placementv1.Shard{{}, {Id: 1}, {Id: 2}},
		Migrations: []*placementv1.Migration{{FromShard: 1, ToShard: 2}},
	}, fixedRouter(1))
	r := &namedRequest{Request: Request{Name: "a"}, d: d}
	r.Owner = r
	r.Reroute()
	r.Shard.onNotOwner(&r.Request)
	if r.Shard != d.Shard(2) {
		t.Fatal("the request did not go to the destination")
	}
	r.Shard.onNotOwner(&r.Request)
	if len(d.Unrouted) != 1 {
		t.Fatal("the request does not wait for a map after both shards have rejected it")
	}
}
