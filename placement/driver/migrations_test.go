package driver

import (
	"context"
	"strings"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// driveMigration completes a migration on every third call. A canceled migration completes at once and moves
// nothing.
func (c *cluster) driveMigration(
	ctx context.Context, node uint64, q *nodev1.DriveMigrationRequest,
) (*nodev1.DriveMigrationResponse, error) {
	if err := c.roundTrip(ctx, "names", node); err != nil {
		return nil, err
	}
	defer c.lock()()
	r := &nodev1.DriveMigrationResponse{LeaderNode: node, Term: 1, Names: 40}
	switch {
	case q.Migration.CancelReason != "":
		r.Completed = true
	case c.calls["names"]%3 == 0:
		r.Completed, r.Moved, r.NamesMoved = true, q.Migration.Names, 40
	}
	return r, nil
}

// Manual splits, merges and isolations show in the status and the map. Invalid requests name the offending
// field.
func TestManualMigrations(t *testing.T) {
	run(t, 3, 3, func(c *cluster, d *Driver) {
		ctx := t.Context()
		advance(time.Second)
		owns := func(id uint32) []shard.Selector { return placement.Selectors(placement.ShardByID(c.currentMap(), id)) }
		start := func(q *placementv1.StartMigrationRequest) *placementv1.Migration {
			t.Helper()
			q.Actor = "alice"
			r, err := d.StartMigration(ctx, q)
			if err != nil {
				t.Fatal(err)
			}
			if st := c.status(d).Migrations; len(st) != 1 || st[0].Migration.Id != r.Migration.Id || st[0].Step == "" {
				t.Errorf("got migrations %v, want %v", st, r.Migration)
			}
			return r.Migration
		}
		before := owns(1)
		split := &placementv1.StartMigrationRequest{
			Reason: "sale", Kind: &placementv1.StartMigrationRequest_Split{Split: &placementv1.SplitShard{Shard: 1}},
		}
		split.GetSplit().ExpectedGeneration = new(placement.ShardByID(c.currentMap(), 1).Generation)
		h := start(split)
		if _, err := d.StartMigration(ctx, split); status.Code(err) != codes.InvalidArgument ||
			!strings.Contains(err.Error(), "in another migration") {
			t.Errorf("concurrent split: got %v, want INVALID_ARGUMENT", err)
		}
		advance(time.Minute)
		if got := placement.ShardByID(c.currentMap(), h.ToShard); len(got.Replicas) != 3 ||
			!shard.Covers(owns(h.ToShard), placement.DecodeSelectors(h.Names)[0]) || shard.Covers(owns(1), before[0]) {
			t.Fatalf("after a minute the new shard is %v; %v", got, c.status(d))
		}
		if _, err := d.StartMigration(ctx, split); status.Code(err) != codes.Aborted {
			t.Errorf("retry of a completed split: got %v, want ABORTED", err)
		}
		start(
			&placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Merge{
				Merge: &placementv1.MergeShards{FromShard: h.ToShard, ToShard: 1}}})
		if len(owns(1)) == 0 {
			t.Fatal("the destination lost its names")
		}
		advance(10 * time.Second)
		if len(owns(h.ToShard)) != 0 || !shard.Covers(owns(1), before[0]) {
			t.Fatalf("after the merge shard %d has %v", h.ToShard, owns(h.ToShard))
		}
		isolate := func(name string) *placementv1.StartMigrationRequest {
			return &placementv1.StartMigrationRequest{
				Kind: &placementv1.StartMigrationRequest_Isolate{Isolate: &placementv1.IsolateName{Name: name}},
			}
		}
		if again := start(isolate("jobs")); again.ToShard != h.ToShard {
			t.Errorf("want spare shard %d to be reused, got shard %d", h.ToShard, again.ToShard)
		}
		advance(10 * time.Second)
		if isolated := owns(h.ToShard); len(isolated) != 1 || !isolated[0].Contains("jobs") {
			t.Fatalf("the isolating shard owns %v, want only jobs", isolated)
		}
		h = start(isolate("other"))
		if _, err := d.CancelOperator(ctx, &placementv1.CancelOperatorRequest{Operator: h.Id,
			Reason: "changed my mind"}); err != nil {
			t.Fatal(err)
		}
		advance(10 * time.Second)
		if st := c.status(d); len(st.Migrations) > 0 || placement.ShardByID(c.currentMap(), h.ToShard) != nil &&
			len(owns(h.ToShard)) > 0 {
			t.Errorf("the canceled migration is still active or moved names: %v", st)
		}

		at := func(id uint32, hash uint64) *placementv1.StartMigrationRequest {
			return &placementv1.StartMigrationRequest{
				Kind: &placementv1.StartMigrationRequest_Split{
					Split: &placementv1.SplitShard{Shard: id, AtHash: &hash},
				},
			}
		}
		merge := func(from, to uint32) *placementv1.StartMigrationRequest {
			return &placementv1.StartMigrationRequest{
				Kind: &placementv1.StartMigrationRequest_Merge{
					Merge: &placementv1.MergeShards{FromShard: from, ToShard: to},
				},
			}
		}
		for _, bad := range []struct {
			field string
			q     *placementv1.StartMigrationRequest
		}{
			{"kind", new(placementv1.StartMigrationRequest)}, {"shard", at(0, 1)}, {"shard", at(99, 1)},
			{"at_hash", at(1, 0)}, {"at_hash", at(1, 1<<64-1)},
			{"from_shard", merge(0, 1)}, {"to_shard", merge(1, 0)}, {"to", merge(1, 1)}, {"to", merge(1, 99)},
			{"name", isolate("")}, {"name", isolate("jobs")},
		} {
			bad.q.Actor = "alice"
			if _, err := d.StartMigration(ctx, bad.q); status.Code(err) != codes.InvalidArgument ||
				!strings.HasPrefix(status.Convert(err).Message(), bad.field) {
				t.Errorf("%v: got %v, want INVALID_ARGUMENT for %s", bad.q, err, bad.field)
			}
		}
		if _, err := d.StartMigration(ctx, isolate("x")); status.Code(err) != codes.InvalidArgument {
			t.Errorf("no actor: got %v, want INVALID_ARGUMENT", err)
		}
	})
}

func TestRetryAfterMigrationHasEnded(t *testing.T) {
	run(t, 3, 3, func(c *cluster, d *Driver) {
		advance(time.Second)
		for _, q := range []*placementv1.StartMigrationRequest{
			{Kind: &placementv1.StartMigrationRequest_Split{Split: &placementv1.SplitShard{Shard: 1}}},
			{Kind: &placementv1.StartMigrationRequest_Merge{Merge: &placementv1.MergeShards{FromShard: 2, ToShard: 3}}},
			{Kind: &placementv1.StartMigrationRequest_Isolate{Isolate: &placementv1.IsolateName{Name: "hot"}}},
		} {
			q.Actor = "alice"
			request := newRequest(t.Context())
			first, err := d.StartMigration(request, q)
			if err != nil {
				t.Fatal(err)
			}
			advance(time.Minute)
			c.nextTerm()
			again, err := d.StartMigration(request, q)
			if running := c.currentMap().Migrations; !proto.Equal(again, first) || len(running) > 0 {
				t.Errorf("got %v, %v and the migrations %v; want %v and none", again, err, running, first)
			}
		}
	})
}
