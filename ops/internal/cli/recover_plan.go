package cli

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// survivorRow is the JSON output for a surviving replica of a shard without quorum.
type survivorRow struct {
	Shard   uint32 `json:"shard"`
	Node    string `json:"node"`
	Replica uint64 `json:"replica"`
	// LastTerm and LastIndex identify the replica's last log entry.
	LastTerm  uint64 `json:"last_term"`
	LastIndex uint64 `json:"last_index"`
	// LeaderlessMS is how long the replica has been without a leader.
	LeaderlessMS uint64 `json:"leaderless_ms"`
	// Best marks the replica with the most up-to-date log, from which the shard would restart.
	Best bool `json:"best"`
}

// recoveryPlan describes the shards without quorum and their surviving replicas.
type recoveryPlan struct {
	lost        []uint32 // shards without quorum, sorted
	survivors   []survivorRow
	noSurvivor  []uint32 // lost shards without a reachable replica
	unreachable []string // node names
	migrating   []uint32 // lost shards that are part of a migration
}

// planRecovery finds the shards without a reachable quorum and selects a survivor for each.
func planRecovery(st *placementv1.ClusterStatusResponse) recoveryPlan {
	r := recoveryPlan{lost: []uint32{}, survivors: []survivorRow{}, noSurvivor: []uint32{}, unreachable: []string{}}
	statuses := map[uint64]*placementv1.NodeStatus{}
	for _, n := range st.Nodes {
		statuses[n.Node] = n
		if !n.Reachable {
			r.unreachable = append(r.unreachable, nodeName(st.Map, n.Node))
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
				rows = append(rows, survivorRow{
					Shard: s.Id, Node: nodeName(st.Map, rep.Node), Replica: rep.Id, LastTerm: x.LastTerm,
					LastIndex: x.LastIndex, LeaderlessMS: x.LeaderlessMs,
				})
			}
		}
		hadLeader := func(s survivorRow) bool {
			return s.LeaderlessMS < uint64(placement.QuorumLostAfter.Milliseconds())
		}
		// A shard that waits for its migration's other shard has been recovered already.
		if reachable > voters/2 && slices.ContainsFunc(rows, hadLeader) ||
			s.Id != 0 && placement.MigrationOf(st.Map, s.Id).GetRecoveringShard() == s.Id {
			continue
		}
		r.lost = append(r.lost, s.Id)
		if migrationOf(st.Map, s.Id) != 0 {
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
			return r, &Error{
				Kind: Failed, Err: fmt.Errorf("shard %d has a reachable quorum and needs no recovery", id),
				Next: fmt.Sprintf("mortise shard show %d", id),
			}
		}
	}
	if slices.Contains(r.lost, 0) && !slices.Contains(shards, 0) {
		return r, usagef("mortise recover --shard 0",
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

func (r recoveryPlan) table() (rows [][]string) {
	for _, s := range r.survivors {
		selected := "-"
		if s.Best {
			selected = "yes"
		}
		rows = append(rows, []string{
			fmt.Sprint(s.Shard), s.Node, fmt.Sprint(s.Replica), fmt.Sprint(s.LastTerm), fmt.Sprint(s.LastIndex),
			formatMillis(s.LeaderlessMS), selected,
		})
	}
	return rows
}
