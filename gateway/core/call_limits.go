package core

import (
	"slices"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// limitsCall waits until every lock shard has confirmed the limits of a map. See docs/internals/limits.md.
type limitsCall struct {
	*call
	generation uint64
	rpcs       []*route.RPC
	// pending has the shards that have not confirmed the limits. It is nil until the gateway has the map.
	pending []uint32
}

func awaitLimits(cl *call, r *placementv1.AwaitLimitsRequest) {
	x := &limitsCall{call: cl, generation: r.Generation}
	cl.timers.Set(&cl.timer, cl.softDeadline)
	cl.timer.Fire = x.finish
	cl.cleanup = func() {
		for _, rpc := range x.rpcs {
			rpc.Stop()
		}
	}
	x.Reroute()
}

// Reroute asks the shards once the gateway has the map. An older map could lack a shard.
func (x *limitsCall) Reroute() {
	if x.done {
		return
	}
	if x.routes.Generation() < x.generation {
		x.out.WantMap = true
		x.routes.AwaitMap(x)
		return
	}
	x.pending = x.shards()
	for _, id := range x.pending {
		q := &nodev1.Request{Account: x.account,
			Op: &nodev1.Request_CheckLimits{CheckLimits: &nodev1.CheckLimits{Generation: x.generation}}}
		x.rpcs = append(x.rpcs, x.routes.Call(shard.ID(id), q, func(resp *nodev1.Response) {
			if resp.Failure == nil || x.routes.Removed(shard.ID(id)) {
				x.pending = slices.DeleteFunc(x.pending, func(other uint32) bool { return other == id })
			}
			if !slices.ContainsFunc(x.rpcs, (*route.RPC).Pending) {
				x.finish()
			}
		}))
	}
	if len(x.rpcs) == 0 {
		x.finish()
	}
}

// shards returns the lock shards that can have locks, ascending. The result is not nil.
func (x *limitsCall) shards() []uint32 {
	ids := []uint32{}
	for _, s := range x.routes.Shards {
		if !s.Skippable() {
			ids = append(ids, uint32(s.ID))
		}
	}
	return ids
}

func (x *limitsCall) finish() {
	if x.pending == nil {
		x.pending = x.shards()
	}
	applying := 0
	for _, rpc := range x.rpcs {
		if rpc.Pending() && rpc.Frozen {
			applying++
		}
	}
	x.respond(&placementv1.AwaitLimitsResponse{
		PendingShards: slices.Clone(x.pending), Applying: applying > 0 && applying == len(x.pending),
	}, nil)
}
