package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// survivorRow is the documented JSON of a replica that is left of a shard which has
// lost its majority.
type survivorRow struct {
	Shard   uint32 `json:"shard"`
	Node    string `json:"node"`
	Replica uint64 `json:"replica"`
	// Of its last entry: the higher, the more it knows. The term counts first.
	LastTerm  uint64 `json:"last_term"`
	LastIndex uint64 `json:"last_index"`
	// For how long it has known no leader.
	LeaderlessMS uint64 `json:"leaderless_ms"`
	// It knows most, and would go on.
	Best bool `json:"best"`
}

// recovery is what can be done for shards without a majority.
type recovery struct {
	lost      []uint32 // shards, in order
	survivors []survivorRow
	gone      []uint32 // those of lost without any replica that answers
	silent    []string // nodes that don't answer
	moving    []uint32 // those of lost that take part in a migration
}

// recoveryOf finds the shards of which most replicas don't answer.
func recoveryOf(st *placementv1.ClusterStatusResponse) recovery {
	r := recovery{lost: []uint32{}, survivors: []survivorRow{}, gone: []uint32{}, silent: []string{}}
	said := map[uint64]*placementv1.NodeStatus{}
	for _, n := range st.Nodes {
		said[n.Node] = n
		if !n.Reachable {
			r.silent = append(r.silent, nameOf(st.Map, n.Node))
		}
	}
	for _, s := range st.Map.Shards {
		var rows []survivorRow
		voters, there := 0, 0
		for _, rep := range s.Replicas {
			if !rep.Learner {
				voters++
			}
			for _, x := range said[rep.Node].GetReplicas() {
				if x.Shard != s.Id || x.Replica != rep.Id || x.LastIndex == 0 {
					continue // the last one has nothing yet: it waits for its first snapshot
				}
				if x.Role != "LEARNER" {
					there++
				}
				rows = append(rows, survivorRow{Shard: s.Id, Node: nameOf(st.Map, rep.Node), Replica: rep.Id, LastTerm: x.LastTerm, LastIndex: x.LastIndex, LeaderlessMS: x.LeaderlessMs})
			}
		}
		if there > voters/2 {
			continue
		}
		r.lost = append(r.lost, s.Id)
		if migrationOf(st.Map, s.Id) != 0 {
			r.moving = append(r.moving, s.Id)
		}
		if len(rows) == 0 {
			r.gone = append(r.gone, s.Id)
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

// only leaves the shards that were asked for. The meta shard records what becomes of
// the others, so it can't be left out while it is lost.
func (r recovery) only(shards []uint32) (recovery, error) {
	if len(shards) == 0 {
		return r, nil
	}
	for _, id := range shards {
		if !slices.Contains(r.lost, id) {
			return r, &Error{Kind: Failed, Err: fmt.Errorf("most replicas of shard %d answer: it needs no force", id), Next: fmt.Sprintf("mortise shard show %d", id)}
		}
	}
	if slices.Contains(r.lost, 0) && !slices.Contains(shards, 0) {
		return r, usagef("mortise recover --shard 0", "the meta shard, 0, has lost its majority, too, and must come first: it records what becomes of the others")
	}
	other := func(id uint32) bool { return !slices.Contains(shards, id) }
	for _, ids := range []*[]uint32{&r.lost, &r.gone, &r.moving} {
		*ids = slices.DeleteFunc(slices.Clone(*ids), other)
	}
	r.survivors = slices.DeleteFunc(slices.Clone(r.survivors), func(s survivorRow) bool { return other(s.Shard) })
	return r, nil
}

// best lists the replicas that would go on, in order of shard.
func (r recovery) best() []survivorRow {
	return slices.DeleteFunc(slices.Clone(r.survivors), func(s survivorRow) bool { return !s.Best })
}

func (r recovery) table() (rows [][]string) {
	for _, s := range r.survivors {
		goes := "-"
		if s.Best {
			goes = "yes"
		}
		rows = append(rows, []string{fmt.Sprint(s.Shard), s.Node, fmt.Sprint(s.Replica), fmt.Sprint(s.LastTerm), fmt.Sprint(s.LastIndex), ms(s.LeaderlessMS), goes})
	}
	return rows
}

// ranges writes shards as 0-3, 7.
func ranges(ids []uint32) string {
	var parts []string
	for i := 0; i < len(ids); {
		j := i
		for j+1 < len(ids) && ids[j+1] == ids[j]+1 {
			j++
		}
		if part := fmt.Sprint(ids[i]); j > i {
			parts = append(parts, fmt.Sprintf("%s-%d", part, ids[j]))
		} else {
			parts = append(parts, part)
		}
		i = j + 1
	}
	return strings.Join(parts, ", ")
}
