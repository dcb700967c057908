package route

import (
	"testing"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

type command struct{ namedRequest }

func (*command) OnRetryNotAdmitted(*lockv1.Failure) bool { return false }

// An abandoned command is no longer charged to its account, so the backlog must not retain it (G14).
func TestBacklogForgetsAbandonedCommands(t *testing.T) {
	d := New(&timer.Queue{}, func() uint64 { return 0 }, "")
	d.Out = new(Output)
	d.UpdateMap(&placementv1.Map{Generation: 1, Shards: []*placementv1.Shard{{}, {Id: 1}}}, fixedRouter(1))
	d.NodeUp(1)
	d.ApplyHint(&nodev1.LeaderHint{Shard: 1, Term: 1, Node: 1})
	start := func() *command {
		c := &command{namedRequest{d: d}}
		c.Owner = c
		c.Reroute()
		return c
	}
	for range 2 * Window {
		start().Stop()
	}
	kept, n := start(), d.nodes[1]
	if got := len(n.backlogs[""].attempts); got != 1 {
		t.Fatalf("the backlog has %d attempts, want 1", got)
	}
	n.HandleResponse(&nodev1.Response{Id: 1})
	d.timers.FireDue()
	if sent := d.Out.Nodes[0].Requests; len(sent) != Window+1 || sent[Window].Id != kept.id || len(n.backlogs) > 0 {
		t.Errorf("%d requests were sent and %d backlogs remain, want a window and the kept command, and none",
			len(sent), len(n.backlogs))
	}
}
