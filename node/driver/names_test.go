package driver

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// moveNames moves all that is asked for at the third call, and nothing once it was
// called off.
func (c *cluster) moveNames(ctx context.Context, node uint64, q *nodev1.DriveMigrationRequest) (*nodev1.DriveMigrationResponse, error) {
	if err := c.answers(ctx, "names", node); err != nil {
		return nil, err
	}
	defer c.lock()()
	r := &nodev1.DriveMigrationResponse{LeaderNode: node, Term: 1, Names: 40}
	switch {
	case q.Migration.CancelReason != "":
		r.Completed = true
	case c.asked["names"]%3 == 0:
		r.Completed, r.Moved, r.NamesMoved = true, q.Migration.Names, 40
	}
	return r, nil
}

// TestNamesByHand: people split shards, merge them and isolate names; what they see of
// it agrees with the map, and what can't be is rejected with the field at fault.
func TestNamesByHand(t *testing.T) {
	run(t, 3, 3, func(c *cluster, d *Driver) {
		ctx := t.Context()
		pass(time.Second)
		owns := func(id uint32) []shard.Selector { return placement.Selectors(placement.ShardByID(c.placed(), id)) }
		ask := func(q *placementv1.StartMigrationRequest) *placementv1.Migration {
			t.Helper()
			q.Actor = "alice"
			r, err := d.StartMigration(ctx, q)
			if err != nil {
				t.Fatal(err)
			}
			if st := c.status(d).Migrations; len(st) != 1 || st[0].Migration.Id != r.Migration.Id || st[0].Step == "" {
				t.Errorf("the status shows %v instead of %v", st, r.Migration)
			}
			return r.Migration
		}
		before := owns(1)
		split := &placementv1.StartMigrationRequest{Reason: "sale", Kind: &placementv1.StartMigrationRequest_Split{Split: &placementv1.SplitShard{Shard: 1}}}
		h := ask(split)
		if _, err := d.StartMigration(ctx, split); status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "no other migration") {
			t.Errorf("a second split at once: %v", err)
		}
		pass(time.Minute)
		if got := placement.ShardByID(c.placed(), h.ToShard); len(got.Replicas) != 3 || !shard.Covers(owns(h.ToShard), placement.DecodeSelectors(h.Names)[0]) || shard.Covers(owns(1), before[0]) {
			t.Fatalf("after a minute the new shard is %v; %v", got, c.status(d))
		}
		if ask(&placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Merge{Merge: &placementv1.MergeShards{FromShard: h.ToShard, ToShard: 1}}}); len(owns(1)) == 0 {
			t.Fatal("the destination lost its names")
		}
		pass(10 * time.Second)
		if len(owns(h.ToShard)) != 0 || !shard.Covers(owns(1), before[0]) {
			t.Fatalf("after the merge shard %d has %v", h.ToShard, owns(h.ToShard))
		}
		isolate := func(name string) *placementv1.StartMigrationRequest {
			return &placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Isolate{Isolate: &placementv1.IsolateName{Name: name}}}
		}
		if again := ask(isolate("jobs")); again.ToShard != h.ToShard {
			t.Errorf("shard %d was to spare, but %d was taken", h.ToShard, again.ToShard)
		}
		pass(10 * time.Second)
		if alone := owns(h.ToShard); len(alone) != 1 || !alone[0].Contains("jobs") {
			t.Fatalf("the shard of one name has %v", alone)
		}
		h = ask(isolate("other"))
		if _, err := d.CancelOperator(ctx, &placementv1.CancelOperatorRequest{Operator: h.Id, Reason: "changed my mind"}); err != nil {
			t.Fatal(err)
		}
		pass(10 * time.Second)
		if st := c.status(d); len(st.Migrations) > 0 || placement.ShardByID(c.placed(), h.ToShard) != nil && len(owns(h.ToShard)) > 0 {
			t.Errorf("the migration that was called off: %v", st)
		}

		at := func(id uint32, hash uint64) *placementv1.StartMigrationRequest {
			return &placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Split{Split: &placementv1.SplitShard{Shard: id, AtHash: &hash}}}
		}
		merge := func(from, to uint32) *placementv1.StartMigrationRequest {
			return &placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Merge{Merge: &placementv1.MergeShards{FromShard: from, ToShard: to}}}
		}
		for _, bad := range []struct {
			field string
			q     *placementv1.StartMigrationRequest
		}{
			{"what", new(placementv1.StartMigrationRequest)}, {"shard", at(0, 1)}, {"shard", at(99, 1)}, {"at_hash", at(1, 0)}, {"at_hash", at(1, 1<<64-1)},
			{"from_shard", merge(0, 1)}, {"to_shard", merge(1, 0)}, {"to", merge(1, 1)}, {"to", merge(1, 99)}, {"name", isolate("")}, {"name", isolate("jobs")},
		} {
			bad.q.Actor = "alice"
			if _, err := d.StartMigration(ctx, bad.q); status.Code(err) != codes.InvalidArgument || !strings.HasPrefix(status.Convert(err).Message(), bad.field) {
				t.Errorf("%v: %v, want a complaint about %s", bad.q, err, bad.field)
			}
		}
		if _, err := d.StartMigration(ctx, isolate("x")); status.Code(err) != codes.InvalidArgument {
			t.Errorf("nobody asks: %v", err)
		}
	})
}
