package admincmd

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
)

// survivorRow is a surviving replica of a shard without quorum.
type survivorRow struct {
	*placementv1.ReplicaStatus
	Node string
	// Best marks the replica with the most up-to-date log, from which the shard would restart.
	Best bool

	Role, Voters, PastCommitIndex, Failovers cli.Omit
}

// recoveryPlan describes the shards without quorum and their surviving replicas.
type recoveryPlan struct {
	lost        []uint32 // shards without quorum, sorted
	survivors   []survivorRow
	noSurvivor  []uint32 // lost shards without a reachable replica
	unreachable []string // node names
	migrating   []uint32 // lost shards that are part of a migration
	now         time.Time
}

// planRecovery finds the shards without a reachable quorum and selects a survivor for each.
func planRecovery(st *placementv1.ClusterStatusResponse) (r recoveryPlan) {
	statuses := statusesByNode(st)
	r.now = time.UnixMilli(st.UnixMs)
	for _, n := range st.Nodes {
		if !n.Reachable {
			r.unreachable = append(r.unreachable, cli.NodeName(st.Map, n.Node))
		}
	}
	for _, s := range st.Map.Shards {
		var rows []survivorRow
		voters, reachable := 0, 0
		for _, rep := range s.Replicas {
			if !rep.Learner {
				voters++
			}
			for _, x := range statuses[rep.Node].GetReplicas() {
				if x.Shard != s.Id || x.Replica != rep.Id || x.LastIndex == 0 {
					continue // LastIndex is 0 until a new replica receives its first snapshot
				}
				if x.Role != "LEARNER" {
					reachable++
				}
				rows = append(rows, survivorRow{ReplicaStatus: x, Node: cli.NodeName(st.Map, rep.Node)})
			}
		}
		hadLeader := func(s survivorRow) bool {
			return s.LeaderlessMs < uint64(placement.QuorumLostAfter.Milliseconds())
		}
		// A shard that waits for its migration's other shard has been recovered already.
		if reachable > voters/2 && slices.ContainsFunc(rows, hadLeader) ||
			s.Id != 0 && placement.MigrationOf(st.Map, s.Id).GetRecoveringShard() == s.Id {
			continue
		}
		r.lost = append(r.lost, s.Id)
		if placement.MigrationOf(st.Map, s.Id) != nil {
			r.migrating = append(r.migrating, s.Id)
		}
		if len(rows) == 0 {
			r.noSurvivor = append(r.noSurvivor, s.Id)
			continue
		}
		slices.SortStableFunc(rows, func(a, b survivorRow) int {
			return cmp.Or(cmp.Compare(b.LastTerm, a.LastTerm), cmp.Compare(b.LastIndex, a.LastIndex))
		})
		rows[0].Best = true
		r.survivors = append(r.survivors, rows...)
	}
	return r
}

// only restricts the plan to the given shards, if any. A lost meta shard cannot be omitted, because it
// records the recovery of the others.
func (r recoveryPlan) only(shards []uint32) (recoveryPlan, error) {
	if len(shards) == 0 {
		return r, nil
	}
	for _, id := range shards {
		if !slices.Contains(r.lost, id) {
			return r, cli.Failf(fmt.Sprintf("mortise shard show %d", id),
				"shard %d has a reachable quorum and needs no recovery", id)
		}
	}
	if slices.Contains(r.lost, 0) && !slices.Contains(shards, 0) {
		return r, cli.Usagef("mortise recover --shard 0",
			"the meta shard (shard 0) has also lost quorum and must be recovered first")
	}
	other := func(id uint32) bool { return !slices.Contains(shards, id) }
	for _, ids := range []*[]uint32{&r.lost, &r.noSurvivor, &r.migrating} {
		*ids = slices.DeleteFunc(slices.Clone(*ids), other)
	}
	r.survivors = slices.DeleteFunc(slices.Clone(r.survivors), func(s survivorRow) bool { return other(s.Shard) })
	return r, nil
}

// best returns the selected survivor of each shard, in shard order.
func (r recoveryPlan) best() []survivorRow {
	return slices.DeleteFunc(slices.Clone(r.survivors), func(s survivorRow) bool { return !s.Best })
}

// lastLeader says when a survivor last had a leader. Its LeaderlessMs cannot, because that begins at the node's start.
func (r recoveryPlan) lastLeader(s survivorRow) string {
	switch {
	case s.LeaderNode != 0:
		return "now"
	case s.LastLeaderUnixMs == 0:
		return "unknown"
	}
	at := time.UnixMilli(s.LastLeaderUnixMs)
	return fmt.Sprintf("%s (%v ago)", at.UTC().Format(time.RFC3339), max(r.now.Sub(at), 0).Round(time.Second))
}

func (r recoveryPlan) table() *cli.Table {
	t := cli.NewTable("SHARD NODE REPLICA LAST-TERM LAST-INDEX LAST-LEADER SELECTED")
	for _, s := range r.survivors {
		t.Add(s.Shard, s.Node, s.Replica, s.LastTerm, s.LastIndex, r.lastLeader(s), cli.If(s.Best, "yes"))
	}
	return t
}
