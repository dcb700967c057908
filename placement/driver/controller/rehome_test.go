package controller

import (
	"strings"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/executor"
)

// stuckRehoming runs controllers against a source shard whose migrations make no progress.
type stuckRehoming struct {
	t             *testing.T
	m             *placementv1.Map
	now           time.Duration
	exceededLimit string
}

func (w *stuckRehoming) apply(c placement.Command) {
	var err error
	w.m, err = placement.Preview(w.m, c)
	if err != nil {
		w.t.Fatal(err)
	}
}

// run starts a new controller, runs it for ten minutes, and counts the migrations that it starts and cancels.
func (w *stuckRehoming) run() (started, canceled int, notes string) {
	c := New(1, w.now)
	for end := w.now + 10*time.Minute; w.now < end; w.now += RoundInterval {
		out := c.Step(w.now, 0, w.m, true)
		for _, node := range out.Poll {
			r := &nodev1.LoadResponse{Node: node, ClockUs: uint64(w.now.Microseconds()), MapGeneration: w.m.Generation}
			for _, s := range w.m.Shards {
				if placement.PreferredLeader(s) == node {
					r.LedShards = append(r.LedShards, &nodev1.ShardLoadReport{Shard: s.Id, Term: 1})
				}
			}
			c.PollDone(w.now, node, r)
		}
		for _, e := range out.Effects {
			resp := executor.Response{ID: e.ID}
			switch e.Propose.(type) {
			case *placementv1.BeginMigrationCommand:
				started++
			case *placementv1.CancelOperatorRequest:
				canceled++
			}
			if e.Propose != nil {
				w.apply(e.Propose)
			} else if q := e.DriveMigration; q != nil {
				resp.Migration = &nodev1.DriveMigrationResponse{
					LeaderNode: e.Node, Completed: q.Migration.CancelReason != "", BlockedOn: "the import failed",
					ExceededLimit: w.exceededLimit,
				}
			}
			c.EffectDone(resp)
		}
	}
	return started, canceled, strings.Join(c.Notes, "\n")
}

// TestRehomingThatDoesNotFit checks that a rehoming into a full shard is attempted once for each time that the pin is
// set, even across failovers of the placement driver. Other stalls are retried.
func TestRehomingThatDoesNotFit(t *testing.T) {
	m, err := placement.InitialMap("00112233445566778899aabbccddeeff", []*placementv1.Node{
		{Name: "e1", Address: "e1:1", Region: "eu"}, {Name: "u1", Address: "u1:1", Region: "us"},
	}, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	w := &stuckRehoming{t: t, m: m, exceededLimit: "holds of 10"}
	pin := &placementv1.SetPinRequest{Prefix: "pay/", Region: "us", Actor: "ann"}
	for range 2 {
		w.apply(pin)
		for _, want := range []int{1, 0} {
			started, canceled, notes := w.run()
			if started != want || canceled != want || strings.Count(notes, "its limit holds of 10") != 1 {
				t.Fatalf("%d migrations started and %d canceled, want %d; notes: %s", started, canceled, want, notes)
			}
		}
	}
	if w.m.Pins[0].BlockedReason != "" {
		t.Error("an unrelated pin is blocked")
	}
	w.exceededLimit = ""
	w.apply(pin)
	if started, _, notes := w.run(); started < 2 || notes != "" {
		t.Errorf("without an exceeded limit: %d migrations started, want retries; notes: %s", started, notes)
	}
}
