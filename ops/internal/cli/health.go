package cli

import (
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// regionRow is the documented JSON of one region's nodes and lock shards.
type regionRow struct {
	Name string `json:"name"`
	// As for the whole cluster.
	State               string `json:"state"`
	Health              string `json:"health"`
	Nodes               uint32 `json:"nodes"`
	NodesDown           uint32 `json:"nodes_down"`
	Shards              uint32 `json:"shards"`
	ShardsWithoutLeader int    `json:"shards_without_leader"`
	Holds               uint64 `json:"holds"`
	Waits               uint64 `json:"waits"`
}

func regionRows(regions []*placementv1.Health) []regionRow {
	rows := []regionRow{}
	for _, h := range regions {
		rows = append(rows, regionRow{h.Region, healthStateName(h.State), h.Summary, h.Nodes, uint32(len(h.NodesDown)),
			h.Shards, len(h.ShardsWithoutLeader), h.Holds, h.Waits})
	}
	return rows
}

func healthStateName(s placementv1.HealthState) string {
	return strings.ToLower(strings.TrimPrefix(s.String(), "HEALTH_STATE_"))
}

func shardStateName(s placementv1.ShardState) string {
	return strings.ToLower(strings.TrimPrefix(s.String(), "SHARD_STATE_"))
}

// holdCounts formats the number of holds and waiters, which is known only for shards with a leader.
func holdCounts(h *placementv1.Health) string {
	leaderless := len(h.ShardsWithoutLeader)
	if leaderless > 0 && leaderless == int(h.Shards) {
		return "holds and waiters: unknown while no shard has a leader"
	}
	text := plural(int(h.Holds), "hold") + ", " + plural(int(h.Waits), "waiter")
	if leaderless > 0 {
		text += ", not counting those of " + plural(leaderless, "shard") + " without a leader"
	}
	return text
}
