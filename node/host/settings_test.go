package host

import (
	"fmt"
	"sync"
	"testing"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// addTeams returns the request that adds n teams, each with an identity and a quota.
func addTeams(first, n int) *placementv1.ChangeSettingsRequest {
	q := &placementv1.ChangeSettingsRequest{Actor: "ann"}
	for i := range n {
		name := fmt.Sprint("team-", first+i)
		id := placement.SettingOf(&placementv1.Identity{Name: name, Certificates: []string{name}})
		limit := placement.SettingOf(&placementv1.Quota{Scope: quota.Client, Pattern: name, Rate: new(uint32(100))})
		team := placement.SettingOf(&placementv1.Team{Name: name, Keys: []*placementv1.SettingKey{id.Key, limit.Key}})
		for _, s := range []*placementv1.Setting{id, limit, team} {
			q.Edits = append(q.Edits, &placementv1.SettingEdit{Setting: s, Seen: 1})
		}
	}
	return q
}

func TestChangeSettingsThroughAnyNode(t *testing.T) {
	c := newTestCluster(t, 3)
	c.init(1)
	change := func(node int, q *placementv1.ChangeSettingsRequest) (r *placementv1.ChangeSettingsResponse, err error) {
		ctx := rpc.NewRequest(t.Context(), 0)
		c.eventually("a leader responds", func() bool {
			r, err = adminOf(c.nodes[node%3]).ChangeSettings(ctx, q)
			return status.Code(err) != codes.Unavailable
		})
		return r, err
	}
	// Every page of the console reads the status.
	statusBytes := func() int {
		st, err := adminOf(c.nodes[0]).ClusterStatus(t.Context(), &placementv1.ClusterStatusRequest{})
		if err != nil || len(st.Map.Teams)+len(st.Map.Changes) > 0 || st.Map.Settings.GetPolicy() != nil {
			t.Fatalf("the status has the policy, the teams or the history (%v)", err)
		}
		return proto.Size(st)
	}

	var jobs sync.WaitGroup
	for job := range 10 {
		jobs.Go(func() {
			for i := range 15 {
				if r, err := change(job, addTeams(15*job+i, 1)); !r.GetChanged() {
					t.Errorf("team %d: %v, %v", 15*job+i, r, err)
				}
			}
		})
	}
	jobs.Wait()
	small := statusBytes()
	if r, err := change(0, addTeams(150, 1350)); !r.GetChanged() {
		t.Fatalf("got %v, %v", r, err)
	}
	if large := statusBytes(); large > 10*small {
		t.Errorf("the status has %d bytes with 150 teams, and %d with 1,500", small, large)
	}

	if r, err := change(1, addTeams(7, 1)); err != nil || r.Changed {
		t.Errorf("a repeated change: %v, %v", r, err)
	}
	stale := addTeams(7, 1)
	stale.Edits[1].Setting.Value = nil
	for _, stale.DryRun = range []bool{true, false} {
		if _, err := change(2, stale); status.Code(err) != codes.Aborted {
			t.Errorf("a stale change: %v", err)
		}
	}
	if _, err := change(0, addTeams(1500, 3000)); status.Code(err) != codes.InvalidArgument {
		t.Errorf("a request above the limit: %v", err)
	}

	for i := range c.nodes {
		c.shutDown(i)
	}
	for i := range c.nodes {
		c.start(i)
	}
	if r, err := change(0, addTeams(1500, 1)); !r.GetChanged() {
		t.Fatalf("after a restart: %v, %v", r, err)
	}
	c.eventually("all nodes have all teams", func() bool {
		for _, n := range c.nodes {
			if m := n.maps.Get(); len(m.Teams) != 1501 || len(m.Changes) != 152 || m.Changes[151].UnixMs == 0 {
				return false
			}
		}
		return true
	})
}
